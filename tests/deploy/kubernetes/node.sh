#!/usr/bin/env bash
# Process 1 of a node: gives it its own cgroups, folders and address, and runs containerd, kube-proxy and the kubelet.
#   node.sh NUMBER
set -euo pipefail
# shellcheck source=tests/deploy/kubernetes/common.sh
source "$(dirname "$0")/common.sh"
# shellcheck source=tests/deploy/kubernetes/cgroups.sh
source "$scripts/cgroups.sh"

n=$1
name=node-$n address=10.99.0.1$n

# /proc is still that of the control plane, whose network has the bridge.
connect() {
    ip link add name eth0 type veth peer name "$name" netns /proc/1/ns/net
    nsenter --net=/proc/1/ns/net ip link set dev "$name" master br0 up
    ip link set dev lo up
    ip link set dev eth0 up
    ip address add "$address/24" dev eth0
    ip route add default via "$control_address"
    hostname "$name"
}

mount_folders() {
    mkdir -p "$state/$name"/{lib,run} "$logs/$name"
    mount --bind "$state/$name/lib" /var/lib
    mount --bind "$state/$name/run" /run
    mount --bind "$logs/$name" /var/log
}

# The kubelet would change the machine's settings. Here they are read-only, and it sees files with the values that it wants.
protect_machine() {
    mount --bind /proc/sys /proc/sys
    mount --bind /proc/sys/net /proc/sys/net
    mount -o remount,bind,ro /proc/sys
    for setting in vm/{overcommit_memory=1,panic_on_oom=0} kernel/{panic=10,panic_on_oops=1} \
        kernel/keys/root_max{keys=1000000,bytes=25000000}; do
        echo "${setting#*=}" >"/run/${setting##*/}"
        mount --bind "/run/${setting##*/}" "/proc/sys/${setting%=*}"
    done
    mount --bind /dev/null /dev/kmsg
}

# Nothing here lowers an OOM score or raises a limit, which root may not do in every container.
configure() {
    mkdir /run/cni
    cat >/run/cni/pods.conf <<END
{ "cniVersion": "0.4.0", "name": "pods", "type": "ptp",
  "ipam": { "type": "host-local", "subnet": "10.244.$n.0/24", "routes": [{ "dst": "0.0.0.0/0" }] } }
END
    cat >/run/containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/busybox:1"
restrict_oom_score_adj = true
disable_apparmor = true
stats_collect_period = 3600
cni = { bin_dir = "$state/bin/cni-plugins", conf_dir = "/run/cni" }
END
    cat >/run/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: { x509: { clientCAFile: "$state/ca.crt" } }
clusterDNS: [$control_address]
clusterDomain: cluster.local
resolvConf: ""
protectKernelDefaults: true
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
failSwapOn: false
volumePluginDir: /var/lib/kubelet/volume-plugins
makeIPTablesUtilChains: false
# The disk is shared, and a deleted image could not be pulled again.
evictionHard: { memory.available: "0%", nodefs.available: "0%", imagefs.available: "0%" }
imageGCHighThresholdPercent: 100
# These save CPU.
localStorageCapacityIsolation: false
volumeStatsAggPeriod: -1s
END
}

if [ -z "${NODE_STAGE:-}" ]; then
    connect
    mount -t proc proc /proc
    join_cgroup "$name"
    NODE_STAGE=inside exec unshare --cgroup "$0" "$@"
fi
mount_node_cgroups
mount_folders
protect_machine
mount --make-rshared /
configure

containerd --config /run/containerd.toml &>/var/log/containerd.log &
kube-proxy --kubeconfig "$KUBECONFIG" --cluster-cidr 10.244.0.0/16 --conntrack-max-per-core 0 --oom-score-adj 0 \
    &>/var/log/kube-proxy.log &
wait_for node_ctr "$n" version
node_ctr "$n" images import "$state/busybox.tar"
kubelet --kubeconfig "$KUBECONFIG" --config /run/kubelet.yaml --node-ip "$address" --housekeeping-interval 5m \
    --node-labels "topology.kubernetes.io/zone=zone-$n" &>/var/log/kubelet.log &
wait
