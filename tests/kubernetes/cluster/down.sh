#!/usr/bin/env bash
# Ends the cluster of up.sh and deletes its state. With its init go all its processes, mounts, links and firewall rules.
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"
[[ -f "$K8S_STATE/cgroups" ]] || exit 0 # not a folder that up.sh made

if pid="$(init_pid)"; then
    kill -KILL "$pid"
    for _ in $(seq 300); do init_pid >/dev/null || break; sleep 0.2; done
fi
while read -r group; do
    for _ in $(seq 50); do
        [[ -d "$group" ]] || continue 2
        find "$group" -depth -type d -delete 2>/dev/null || sleep 0.2
    done
    fail "$group is still in use"
done <"$K8S_STATE/cgroups"
rm -rf --one-file-system "$K8S_STATE"
