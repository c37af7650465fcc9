#!/usr/bin/env bash
# Starts a real Kubernetes with three nodes on this machine, without Docker and without pulling an image.
# It needs root, cgroup v1 and the packages of `scripts/setup network kubernetes`.
#
#     ./up.sh && ./images.sh /path/to/quiver
#     ./in.sh helm install vectors path/to/helm/quiver --set image.repository=localhost/quiver,image.tag=new,auth.apiKey=... --wait
#     ./down.sh
#
# The control plane's host and each node are a "box": network, mount, PID, UTS, IPC and cgroup namespaces. The nodes' boxes
# are inside the control plane's, which has no link to this machine's network. A box sees only its own cgroups, and can
# write no sysctls but those of its own network.
#
#     10.200.0.1   etcd, apiserver, controller manager, scheduler, CoreDNS
#     10.200.0.1N  node-N: containerd, kubelet, kube-proxy; its pods are in 10.244.N.0/24
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"
cd "$directory"
controllers=(cpu cpuacct cpuset memory devices freezer blkio pids systemd)
api=10.200.0.1 pki="$K8S_STATE/pki"

await() { # await SECONDS COMMAND...
    local end=$((SECONDS + $1))
    until "${@:2}" >/dev/null 2>&1; do
        ((SECONDS < end)) || fail "timed out: ${*:2}; see the logs in $K8S_STATE"
        sleep 0.5
    done
}

daemon() { "$@" >>"$1.log" 2>&1 & }

# start_box CGROUP FUNCTION [ARGUMENT]: runs a function of this script in a new box, and prints the id of the box's init.
start_box() {
    (
        # Below the caller's cgroups, so that the caller's limits still hold.
        for controller in "${controllers[@]}"; do
            parent="/sys/fs/cgroup/$controller$(sed -nE "s/^[0-9]+:(name=)?$controller://p" /proc/self/cgroup)"
            group="${parent%/}/$1"
            mkdir "$group"
            echo "$group" >>cgroups
            if [[ $controller == cpuset ]]; then
                for file in cpuset.cpus cpuset.mems; do cat "$parent/$file" >"$group/$file"; done
            fi
            # By default a whole box would get as much CPU as a single thread beside it.
            [[ $controller != cpu ]] || echo 4096 >"$group/cpu.shares"
            echo "$BASHPID" >"$group/cgroup.procs"
        done
        exec setsid unshare --net --mount --pid --uts --ipc --cgroup --fork --mount-proc catatonit -- "$here/up.sh" "${@:2}"
    ) </dev/null >box.log 2>&1 &
    await 30 pgrep -x -P $! catatonit
    pgrep -x -P $! catatonit
}

seal_box() { # seal_box HOSTNAME
    [[ $PPID == 1 && "$(</proc/1/comm)" == catatonit ]] || fail "not in a box"
    hostname "$1"
    ip link set lo up
    mount -t tmpfs tmpfs /run
    # The old mounts must be gone, not just covered: kubelet and runc find cgroups through /proc/self/mountinfo.
    umount --lazy /sys
    mount -t sysfs -o ro sysfs /sys
    mount -t tmpfs tmpfs /sys/fs/cgroup
    for controller in "${controllers[@]}"; do
        mkdir "/sys/fs/cgroup/$controller"
        mount -t cgroup -o "${controller/systemd/none,name=systemd}" cgroup "/sys/fs/cgroup/$controller"
    done
    mount --bind /proc/sys /proc/sys
    mount --bind /proc/sys/net /proc/sys/net
    mount -o remount,bind,ro /proc/sys
    sysctl -q net.ipv4.ip_forward=1
}

control() {
    seal_box control
    ip link add lan type bridge
    ip link set lan address 02:00:00:00:00:01 up
    ip address add "$api/24" dev lan
    sysctl -q net.ipv4.conf.{all,lan}.send_redirects=0

    daemon etcd --data-dir /run/etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379
    # Without a default route, it has to be told its address.
    daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $api --bind-address $api \
        --service-cluster-ip-range 10.96.0.0/16 --authorization-mode RBAC --client-ca-file "$pki/ca.crt" \
        --tls-cert-file "$pki/admin.crt" --tls-private-key-file "$pki/admin.key" \
        --kubelet-client-certificate "$pki/admin.crt" --kubelet-client-key "$pki/admin.key" \
        --kubelet-preferred-address-types InternalIP --service-account-issuer https://kubernetes.default.svc \
        --service-account-key-file "$pki/admin.key" --service-account-signing-key-file "$pki/admin.key"
    await 180 kubectl get --raw /readyz
    # No leader election: on a busy machine they would lose their leases and exit.
    daemon kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
        --root-ca-file "$pki/ca.crt" --service-account-private-key-file "$pki/admin.key" --flex-volume-plugin-dir /run/flex
    daemon kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0

    # Nothing is forwarded: names outside the cluster do not exist.
    cat >Corefile <<END
cluster.local {
    bind $api
    errors
    reload 2s 1s
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG local
        ttl $K8S_DNS_TTL
    }
    $( ((K8S_DNS_TTL == 0)) || echo cache 30)
}
. {
    bind $api
    template ANY ANY {
        rcode NXDOMAIN
    }
}
END
    daemon coredns -conf Corefile

    for n in $(seq "$K8S_NODES"); do
        mkdir "node-$n"
        (cd "node-$n" && start_box "node-$n" node "$n" >init)
        ip link add "node-$n" type veth peer name eth0 netns "$(<"node-$n/init")"
        ip link set "node-$n" master lan up
        ip route add "10.244.$n.0/24" via "10.200.0.1$n"
    done
    exec sleep infinity
}

node() {
    local n=$1
    seal_box "node-$n"
    mkdir -p lib log cni
    mount --bind lib /var/lib
    mount --bind log /var/log
    # kubelet wants these global sysctls, and would set them; KubeletInUserNamespace only makes it forgive a failure. It is
    # shown plain files instead, and protectKernelDefaults forbids it to write.
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        file="$(mktemp -p /run)"
        echo "${setting#*=}" >"$file"
        mount --bind "$file" "/proc/sys/${setting%=*}"
    done
    mount --make-rshared / # within this box only: unshare has made all mounts private

    await 30 ip link show eth0
    ip address add "10.200.0.1$n/24" dev eth0
    ip link set eth0 up
    ip route add default via $api # where it ends
    cat >cni/10-pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "isDefaultGateway": true, "hairpinMode": true,
    "ipam": {"type": "host-local", "subnet": "10.244.$n.0/24"}}]}
END
    # With a fixed address: otherwise the bridge takes that of a pod's link, and changes it when the pod goes.
    ip link add cni0 type bridge
    ip link set cni0 address "02:00:00:00:01:0$n"

    cat >containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
# Root has no CAP_SYS_RESOURCE here, so nothing asks for protection from the OOM killer (see also oomScoreAdj).
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$PWD/cni"}
END
    daemon containerd --config containerd.toml
    await 60 ctr --namespace k8s.io images import "$K8S_STATE/pause.tar"

    cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: $pki/ca.crt}}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
failCgroupV1: false
enforceNodeAllocatable: []
protectKernelDefaults: true
maxOpenFiles: $(ulimit -Hn)
clusterDNS: [$api]
clusterDomain: cluster.local
resolvConf: ""
volumePluginDir: /run/flex
# The disk is shared, and an image that is collected cannot be pulled again.
evictionHard: {nodefs.available: 500Mi}
imageGCHighThresholdPercent: 100
END
    daemon kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip "10.200.0.1$n" --oom-score-adj 0 \
        --node-labels "topology.kubernetes.io/zone=zone-$n"

    cat >kube-proxy.yaml <<END
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
clientConnection: {kubeconfig: $KUBECONFIG}
mode: iptables
clusterCIDR: 10.244.0.0/16
oomScoreAdj: 0
# The size of the table is global: leave it.
conntrack: {maxPerCore: 0}
END
    daemon kube-proxy --config kube-proxy.yaml
    exec sleep infinity
}

# One certificate serves the apiserver and all of its clients.
make_keys() {
    local new=(openssl req -x509 -newkey rsa:2048 -nodes -days 30)
    mkdir -m 700 "$pki"
    "${new[@]}" -subj /CN=ca -keyout "$pki/ca.key" -out "$pki/ca.crt" 2>/dev/null
    "${new[@]}" -subj /O=system:masters/CN=admin -keyout "$pki/admin.key" -out "$pki/admin.crt" -CA "$pki/ca.crt" \
        -CAkey "$pki/ca.key" -addext basicConstraints=CA:false -addext "subjectAltName=IP:$api,IP:10.96.0.1" 2>/dev/null
    install -m 600 /dev/stdin "$KUBECONFIG" <<END
apiVersion: v1
kind: Config
clusters: [{name: local, cluster: {server: "https://$api:6443", certificate-authority: $pki/ca.crt}}]
users: [{name: admin, user: {client-certificate: $pki/admin.crt, client-key: $pki/admin.key}}]
contexts: [{name: local, context: {cluster: local, user: admin}}]
current-context: local
END
}

# `local` volumes, because hostPath ignores fsGroup. Like a new ext4, each is root's and has a lost+found.
volumes() {
    cat <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
    for n in $(seq "$K8S_NODES"); do
        for v in $(seq "$K8S_VOLUMES"); do
            install -d -m 700 "volumes/node-$n-$v/lost+found"
            cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: node-$n-$v}
spec:
  storageClassName: local
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $PWD/volumes/node-$n-$v}
  nodeAffinity: {required: {nodeSelectorTerms: [matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node-$n]}]]}}
END
        done
    done
}

main() {
    [[ -d /sys/fs/cgroup/memory ]] || fail "this cluster needs cgroup v1; name another one with QUIVER_KUBECONFIG"
    [[ ! -e "$K8S_STATE" ]] || fail "$K8S_STATE exists: run down.sh first"
    mkdir -p "$K8S_STATE"
    cd "$K8S_STATE"
    touch cgroups
    make_keys
    # catatonit is static, and with -P does what the pause container of Kubernetes does.
    image_of localhost/pause:1 "$(command -v catatonit)" --user 65535:65535 --entrypoint '["/catatonit", "-P"]' --cmd ""
    save_image localhost/pause:1 pause.tar
    pid="$(start_box quiver-k8s control)"
    echo "$pid $(cut -d' ' -f22 "/proc/$pid/stat")" >init
    await 200 test -s "node-$K8S_NODES/init"
    volumes | "$here/in.sh" kubectl create --filename - >/dev/null
    for n in $(seq "$K8S_NODES"); do
        await 120 "$here/in.sh" kubectl wait --for condition=Ready "node/node-$n"
    done
    await 60 "$here/in.sh" kubectl get serviceaccount default
    echo "Kubernetes is up after $SECONDS s."
}

"${@:-main}"
