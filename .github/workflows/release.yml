name: release

# A tag such as v0.2.0 makes a release with the packages, and the container image.
on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v6
        with:
          # The rolling upgrade starts from the commit of the last release.
          fetch-depth: 0
      # The rolling upgrade and the tests of the packages require root.
      - run: sudo env "PATH=$PATH" "HOME=$HOME" make release-check

  packages:
    strategy:
      matrix:
        architecture: [x86_64, aarch64]
    # The packages for aarch64 are cross-built, because conda-forge's cross compiler targets glibc 2.28.
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
        with:
          # The program names the last commit that changed it.
          fetch-depth: 0
      - name: the tag is the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: make package
        env:
          TARGET_ARCH: ${{ matrix.architecture }}
        run: |
          docker run --rm --volume "$PWD:/quiver" --workdir /quiver --env QUIVER_CACHE=/quiver/cache --env TARGET_ARCH debian:bookworm bash -euc '
            apt-get update
            apt-get install --yes --no-install-recommends ca-certificates git make
            git config --global --add safe.directory /quiver
            make package'
      - name: the wheel opens a database
        if: matrix.architecture == 'x86_64'
        run: |
          python3 -m venv "$RUNNER_TEMP/venv"
          "$RUNNER_TEMP/venv/bin/pip" install cache/packages/*.whl
          "$RUNNER_TEMP/venv/bin/python" -c 'import quiver; assert quiver.connect().create_collection("test", {})'
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.architecture }}
          path: cache/packages/*
          if-no-files-found: error

  arm:
    needs: packages
    strategy:
      matrix:
        # The first runs the packages natively. Only the second can run both architectures, for the mixed cluster.
        runner: [ubuntu-24.04-arm, ubuntu-24.04]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v7
        with:
          name: aarch64
          path: ${{ runner.temp }}/packages
      - run: scripts/setup build python emulator
      - run: scripts/arm-test "$RUNNER_TEMP/packages"

  release:
    needs: [check, arm]
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          path: packages
          merge-multiple: true
      - name: release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --generate-notes packages/*

  images:
    # So that there is no image of a version whose packages have failed.
    needs: [check, arm]
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v6
      - name: build, start and push
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}-${{ matrix.architecture }}"
          docker build --build-arg QUIVER_COMMIT="$GITHUB_SHA" --tag "$image" .
          docker run --detach --network host "$image"
          curl --fail --retry 10 --retry-all-errors --request PUT --json '{}' http://127.0.0.1:6333/collections/test
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$image"

  image:
    needs: images
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions:
      packages: write
    steps:
      - name: one image for both architectures
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}" version="${GITHUB_REF_NAME#v}"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker buildx imagetools create --tag "$image:$version" --tag "$image:latest" "$image:$version"-{amd64,arm64}
