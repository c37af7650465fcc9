name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
        with:
          # The program names the last commit that changed it; with one commit alone, every run would compile it anew.
          fetch-depth: 0
      - uses: actions/cache@v5
        with:
          path: ~/.cache/quiver
          key: quiver-${{ hashFiles('Cargo.lock', 'console/package-lock.json') }}
      - run: make test
      # `make test` leaves them out where it may not make network namespaces.
      - name: suites that need root
        run: |
          as_root() {
            sudo env "PATH=$PATH" "HOME=$HOME" "QUIVER_BINARY=$HOME/.cache/quiver/target/debug/quiver" \
              "QUIVER_CLUSTER_RESULTS=$RUNNER_TEMP/cluster-results" "$@"
          }
          as_root scripts/cluster-test --short

  kubernetes:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
        with:
          # The upgrade starts from the commit of the last release.
          fetch-depth: 0
      - name: a cluster with three machines
        run: |
          kind create cluster --kubeconfig "$RUNNER_TEMP/kubeconfig" --config - <<'END'
          kind: Cluster
          apiVersion: kind.x-k8s.io/v1alpha4
          nodes: [{role: control-plane}, {role: worker}, {role: worker}, {role: worker}]
          END
      - name: make chart
        run: |
          sudo env "PATH=$PATH" "HOME=$HOME" "QUIVER_KUBECONFIG=$RUNNER_TEMP/kubeconfig" \
            "QUIVER_LOAD_IMAGE=kind load image-archive" make chart
