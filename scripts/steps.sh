# scripts/test and scripts/release-check source this file. It runs steps, also after one has failed, and summarizes them.
# $SKIP_STEPS may name steps to leave out. The logs stay in the cache until the next run.
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

logs="$QUIVER_CACHE/logs/$(basename "$0")"
rm -rf "$logs"
mkdir -p "$logs"
# The summary needs pytest to name every test that fails or is skipped.
export PYTEST_ADDOPTS="-rfEsx --no-fold-skipped --durations=5 ${PYTEST_ADDOPTS:-}"

# These Rust tests build very large indexes, so only scripts/release-check runs them.
long_rust_tests='(package(/quiver-(core|payload)/) and test(/beside_a_large_one_in_any_order|an_index_on_disk_takes|filtered_walk_tests::members_that_lie_far/))'

groups="$(mktemp -d)"
stop_steps() {
    for group in "$groups"/*; do
        if [[ -e "$group" ]]; then kill -KILL -- "-$(<"$group")" 2>/dev/null || true; fi
    done
    rm -rf "$groups"
}
trap stop_steps EXIT
trap 'exit 130' INT TERM

# skip NAME REASON
skip() { printf '%s\tskipped\t%s\n' "$1" "$2" >>"$logs/steps"; }

# Runs the command in its own process group, and then kills whatever it has left running: run_step NAME COMMAND...
run_step() {
    local name="$1" started=$SECONDS result=ok group
    shift
    if [[ " ${SKIP_STEPS:-} " == *" $name "* ]]; then
        skip "$name" "SKIP_STEPS names it"
        return
    fi
    say "$name"
    setsid "$@" &
    group=$!
    echo "$group" >"$groups/$name"
    wait "$group" || result=FAILED
    kill -KILL -- "-$group" 2>/dev/null || true
    rm "$groups/$name"
    printf '%s\t%s\t%4d s\n' "$name" "$result" $((SECONDS - started)) >>"$logs/steps"
}

# Runs a step and shows its output as it comes: step NAME COMMAND...
step() {
    run_step "$@" 2>&1 | tee "$logs/$1.log" &
    wait $!
}

# Starts a step as soon as fewer than two are running, and shows its output when it has ended: parallel_step NAME COMMAND...
parallel_step() {
    while (($(jobs -rp | wc -l) >= 2)); do wait -n || true; done
    {
        run_step "$@" >"$logs/$1.log" 2>&1
        flock "$logs" cat "$logs/$1.log"
    } &
}

# This is parallel_step for a command that needs network namespaces.
cluster_step() {
    if ip netns add "quiver-probe-$$" 2>/dev/null && ip netns del "quiver-probe-$$"; then
        parallel_step "$@"
    else
        skip "$1" "network namespaces cannot be created; they require root"
    fi
}

# Waits for all steps, prints the summary, and fails if a step has failed.
summarize() {
    wait
    say "summary, after $((SECONDS / 60)) min $((SECONDS % 60)) s; the logs are in $logs"
    python3 scripts/summary.py "$logs"
}
