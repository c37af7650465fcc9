#!/usr/bin/env bash
# Builds the images of the tests and gives them to all machines: images.sh BINARY RELEASED_BINARY
#
# No image is pulled. The Dockerfile's last stage runs on a base that debootstrap makes, and copies the given binary.
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

mkdir -p "$K8S_IMAGES"
scratch="$(mktemp -d -p "$K8S_IMAGES")"
trap 'rm -rf --one-file-system "$scratch"' EXIT

if ! buildah inspect --type image localhost/debian:bookworm >/dev/null 2>&1; then
    say "making a Debian base image"
    # In its own mount namespace, no mount of debootstrap can stay behind.
    unshare --mount debootstrap --variant=minbase bookworm "$scratch/base" >"$K8S_IMAGES/debootstrap.log"
    rm -rf "$scratch"/base/{var/cache/apt/archives/*.deb,var/lib/apt/lists/*,usr/share/{doc,man,locale},dev/*}
    image_of localhost/debian:bookworm "$scratch/base" --env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
fi

# build TAG PROGRAM
build() {
    say "building the image $1"
    mkdir -p "$scratch/build/usr/local/bin" "$scratch/empty"
    strip -o "$scratch/build/usr/local/bin/quiver" "$2"
    buildah build --quiet --layers --isolation chroot --pull-never --file Dockerfile --tag "localhost/quiver:$1" \
        --build-context "build=$scratch/build" --build-context debian:bookworm-slim=docker-image://localhost/debian:bookworm \
        "$scratch/empty" >"$K8S_IMAGES/build.log"
    save_image "localhost/quiver:$1" "$scratch/image.tar"
    if [[ -n "${QUIVER_KUBECONFIG:-}" ]]; then
        $QUIVER_LOAD_IMAGE "$scratch/image.tar"
    else
        for n in $(seq "$K8S_NODES"); do
            "$here/in.sh" --node "$n" ctr --namespace k8s.io images import "$scratch/image.tar" >/dev/null
        done
    fi
}

build new "$1"
if (($# > 1)); then
    build released "$2"
    # This is the S3 server, under the name of the entry point.
    build seaweedfs "$(scripts/conda seaweedfs)/bin/weed"
fi
buildah rmi --prune >/dev/null
