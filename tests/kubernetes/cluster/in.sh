#!/usr/bin/env bash
# in.sh [--node N] COMMAND...: runs a command on the control plane's host or on a node. kubectl and helm work on both;
# the addresses of Services work on nodes only.
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"
pid="$(init_pid)" || fail "the cluster is not running"
enter=(nsenter --net --mount --pid --uts --ipc --target)
if [[ "$1" == --node ]]; then
    exec "${enter[@]}" "$pid" "${enter[@]}" "$(<"$K8S_STATE/node-$2/init")" env --chdir="$directory" "${@:3}"
fi
exec "${enter[@]}" "$pid" env --chdir="$directory" "$@"
