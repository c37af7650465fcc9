# Quiver as an image: docker build --tag quiver .
#
#     docker run --read-only --volume vectors:/var/lib/quiver --publish 6333:6333 --publish 6334:6334 --stop-timeout 90 \
#         --env QUIVER__SERVICE__HOST=0.0.0.0 --env QUIVER__SERVICE__API_KEY=change-me quiver
#
# As everywhere, it listens on loopback unless told otherwise: a server without a key must not be reachable by accident.

# The web console, which becomes a part of the binary.
FROM node:26-bookworm-slim AS console

WORKDIR /console
COPY console/package.json console/package-lock.json ./
RUN npm ci --omit=dev --no-audit --no-fund
COPY console .
RUN node build.mjs /out

# This stage and the last are of one Debian: the binary uses its C and C++ libraries, and RocksDB is compiled into it.
FROM rust:1.100-bookworm AS build

# bindgen reads RocksDB's header with it; the compilers are in the image. Versions are those of the base image's release.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends libclang-dev \
    && rm -rf /var/lib/apt/lists/*

WORKDIR /src
COPY Cargo.toml Cargo.lock build.rs ./
COPY proto proto
# Cargo.toml names targets in these: cargo wants them to exist, and builds none of them.
COPY benches benches
COPY tests/it tests/it
COPY tests/features tests/features
COPY crates crates
COPY src src
COPY --from=console /out/console.tar.gz ./
# RocksDB's checksums by the processor's own instructions, as in scripts/compile-rocksdb.
ENV CXXFLAGS_x86_64_unknown_linux_gnu=-msse4.2 \
    CXXFLAGS_aarch64_unknown_linux_gnu=-march=armv8-a+crc+crypto
# For `GET /`: --build-arg QUIVER_COMMIT="$(git rev-parse HEAD)"
ARG QUIVER_COMMIT
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    QUIVER_CONSOLE=/src/console.tar.gz cargo build --locked --release --bin quiver \
    && install target/release/quiver /usr/local/bin/quiver

FROM debian:bookworm-slim

LABEL org.opencontainers.image.title="Quiver" \
      org.opencontainers.image.description="A vector database that speaks the Qdrant protocol" \
      org.opencontainers.image.licenses="Apache-2.0"

# Certificates: snapshots in buckets and from URLs. OpenSSL: the chart's test. The loader of Vulkan, and what NVIDIA's driver for it
# needs: GPUs. The user's numbers are those of the chart.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates libegl1 libstdc++6 libvulkan1 libxext6 openssl \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 65532 quiver \
    && useradd --uid 65532 --gid 65532 --no-create-home --home-dir /var/lib/quiver --shell /usr/sbin/nologin quiver \
    && install --directory --owner quiver --group quiver /var/lib/quiver

COPY --from=build /usr/local/bin/quiver /usr/local/bin/quiver

USER 65532:65532
# Data and snapshots are ./storage and ./snapshots unless told otherwise.
WORKDIR /var/lib/quiver
# REST, gRPC, other nodes.
EXPOSE 6333 6334 6335
ENTRYPOINT ["/usr/local/bin/quiver"]
CMD ["serve"]
