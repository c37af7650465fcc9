# The settings of the scripts in this directory.
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
directory="$PWD"
. "$here/../../../scripts/env.sh"

export K8S_IMAGES="$QUIVER_CACHE/kubernetes/images" # down.sh keeps this.
export K8S_STATE="$QUIVER_CACHE/kubernetes/state"   # down.sh deletes this. It has the logs and the volumes.
export K8S_NODES=3
export K8S_VOLUMES=40                   # Each node has this many volumes, and each is used once.
export K8S_DNS_TTL="${K8S_DNS_TTL:-30}" # CoreDNS caches the names of pods for this many seconds.
export KUBECONFIG="$K8S_STATE/kubeconfig" KUBECACHEDIR="$QUIVER_CACHE/kubernetes/kubectl"
export HELM_CACHE_HOME="$QUIVER_CACHE/kubernetes/helm"
export HELM_CONFIG_HOME="$HELM_CACHE_HOME" HELM_DATA_HOME="$HELM_CACHE_HOME"
if [[ -z "${K8S_TOOLS:-}" ]]; then
    K8S_TOOLS="$(scripts/conda kubernetes)/bin:$(scripts/conda helm)/bin"
    export K8S_TOOLS PATH="$K8S_TOOLS:$PATH:/usr/sbin"
fi

# Prints the process ID of the cluster's init, if it runs. The start time tells it from a later process with the same ID.
init_pid() {
    local pid started
    [[ -f "$K8S_STATE/init" ]] && read -r pid started <"$K8S_STATE/init" &&
        [[ "$(cut -d' ' -f22 "/proc/$pid/stat" 2>/dev/null)" == "$started" ]] && echo "$pid"
}

# Runs buildah with its own storage.
buildah() { command buildah --root "$K8S_IMAGES/storage" --runroot "$K8S_IMAGES/run" --storage-driver vfs "$@"; }

# Creates an image from a directory or a file: image_of NAME SOURCE [OPTION OF `buildah config`...]
image_of() {
    local container
    container="$(buildah from scratch)"
    buildah add --quiet "$container" "$2" /
    buildah config "${@:3}" "$container"
    buildah commit --quiet --rm "$container" "$1" >/dev/null
}

# Writes an image to an archive that containerd can import: save_image NAME FILE
save_image() {
    rm -f "$2"
    buildah push --quiet "$1" "docker-archive:$2:$1"
}
