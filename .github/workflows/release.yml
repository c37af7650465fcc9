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
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The test suites run only on x86-64, so a failure on aarch64 leaves its packages out and does not stop the release.
    continue-on-error: ${{ endsWith(matrix.runner, '-arm') }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          # The program names the last commit that changed it.
          fetch-depth: 0
      - name: the tag is the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      # The x86-64 packages need only glibc 2.28. Those for aarch64 need the glibc of the system that builds them.
      - name: make package
        run: |
          docker run --rm --volume "$PWD:/quiver" --workdir /quiver --env QUIVER_CACHE=/quiver/cache debian:bookworm bash -euc '
            apt-get update
            apt-get install --yes --no-install-recommends ca-certificates git make
            git config --global --add safe.directory /quiver
            make package'
      - name: the wheel opens a database
        run: |
          python3 -m venv "$RUNNER_TEMP/venv"
          "$RUNNER_TEMP/venv/bin/pip" install cache/packages/*.whl
          "$RUNNER_TEMP/venv/bin/python" -c 'import quiver; assert quiver.connect().create_collection("test", {})'
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.runner }}
          path: cache/packages/*
          if-no-files-found: error

  release:
    needs: [check, packages]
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

  image:
    # So that there is no image of a version whose packages could not be made.
    needs: [check, packages]
    runs-on: ubuntu-latest
    timeout-minutes: 120
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v6
      - name: build and push
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker build --build-arg QUIVER_COMMIT="$GITHUB_SHA" --tag "$image:${GITHUB_REF_NAME#v}" --tag "$image:latest" .
          docker push --all-tags "$image"
