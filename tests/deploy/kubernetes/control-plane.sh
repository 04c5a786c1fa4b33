#!/usr/bin/env bash
# Process 1 of a cluster: starts the network, the control plane, the nodes and the S3 store, and then prints "ready".
set -euo pipefail
# shellcheck source=tests/deploy/kubernetes/common.sh
source "$(dirname "$0")/common.sh"
# shellcheck source=tests/deploy/kubernetes/cgroups.sh
source "$scripts/cgroups.sh"
exec 3>&1 >&2
cd "$state"
export KUBECONFIG=$state/kubeconfig

# background NAME COMMAND...
background() { "${@:2}" &>"$logs/$1.log" 3>&- & }

create_network() {
    ip link set dev lo up
    # Otherwise the bridge would take the lowest MAC address of its ports.
    ip link add name br0 address 02:00:00:00:00:01 up type bridge
    ip address add "$control_address/24" dev br0
    # A setting of this network namespace.
    echo 1 >/proc/sys/net/ipv4/ip_forward
    for n in "${nodes[@]}"; do
        ip route add "10.244.$n.0/24" via "10.99.0.1$n"
        ip route add 10.96.0.0/16 via "10.99.0.1$n" metric "$n"
    done
    echo "nameserver $control_address" >resolv.conf
    mount --bind resolv.conf /etc/resolv.conf
}

# Every component is an administrator. Pods have only the rights of their service accounts.
create_credentials() {
    local service=DNS:kubernetes,DNS:kubernetes.default,DNS:kubernetes.default.svc,DNS:kubernetes.default.svc.cluster.local
    create_ca kubernetes
    create_certificate apiserver /CN=kube-apiserver -addext "subjectAltName=IP:$control_address,IP:10.96.0.1,$service"
    create_certificate admin /O=system:masters/CN=admin
    # RSA, as kubeadm and the managed services sign tokens.
    openssl genrsa -out tokens.key 2048
    install -m 600 /dev/stdin "$KUBECONFIG" <<END
apiVersion: v1
kind: Config
current-context: test
contexts: [{ name: test, context: { cluster: test, user: admin } }]
clusters: [{ name: test, cluster: { server: "https://$control_address:6443", certificate-authority: ca.crt } }]
users: [{ name: admin, user: { client-certificate: admin.crt, client-key: admin.key } }]
END
}

start_api_server() {
    background etcd etcd --data-dir etcd --unsafe-no-fsync --heartbeat-interval 500 --election-timeout 2500
    background kube-apiserver kube-apiserver --etcd-servers http://127.0.0.1:2379 \
        --advertise-address "$control_address" --service-cluster-ip-range 10.96.0.0/16 \
        --tls-cert-file apiserver.crt --tls-private-key-file apiserver.key --client-ca-file ca.crt --authorization-mode RBAC \
        --kubelet-client-certificate admin.crt --kubelet-client-key admin.key --kubelet-preferred-address-types InternalIP \
        --service-account-key-file tokens.key --service-account-signing-key-file tokens.key \
        --service-account-issuer https://kubernetes.default.svc.cluster.local --enable-priority-and-fairness=false
    wait_for kubectl get --raw /readyz
}

start_controllers() {
    local options=(--kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0)
    background kube-controller-manager kube-controller-manager "${options[@]}" --root-ca-file ca.crt \
        --flex-volume-plugin-dir flex-volumes \
        --controllers '*,-serviceaccount-token-controller,-persistentvolume-attach-detach-controller'
    background kube-scheduler kube-scheduler "${options[@]}"
    background volumes "$scripts/volumes.sh"
    cat >Corefile <<END
. {
    bind $control_address
    hosts /dev/null $s3_host {
        $control_address $s3_host
        reload 0
    }
    kubernetes cluster.local in-addr.arpa {
        kubeconfig $KUBECONFIG test
        ttl 30
    }
    cache 30
}
END
    background coredns coredns -conf Corefile
}

# BusyBox holds each pod's namespaces, in place of Kubernetes' pause image.
create_busybox_image() (
    mkdir -p busybox/root/{bin,tmp}
    cd busybox
    chmod 1777 root/tmp
    cp "$state/bin/busybox" root/bin
    for applet in $(busybox --list | grep -vx busybox); do ln -s busybox "root/bin/$applet"; done
    tar -C root -cf layer.tar .
    jq -n --arg architecture "$(dpkg --print-architecture)" --arg layer "sha256:$(sha256sum <layer.tar | cut -c -64)" '{
        os: "linux", $architecture, rootfs: {type: "layers", diff_ids: [$layer]},
        config: {Env: ["PATH=/bin"], Cmd: ["sleep", "inf"]}
    }' >config.json
    echo '[{"Config": "config.json", "RepoTags": ["localhost/busybox:1"], "Layers": ["layer.tar"]}]' >manifest.json
    tar -cf ../busybox.tar manifest.json config.json layer.tar
)

join_cgroup control
create_network
create_credentials
background s3 "$scripts/s3.sh"
create_busybox_image
start_api_server
start_controllers
for n in "${nodes[@]}"; do
    background "node-$n" unshare --net --mount --uts --ipc --pid --fork "$scripts/node.sh" "$n"
done
for n in "${nodes[@]}"; do
    wait_for kubectl wait --for condition=Ready "node/node-$n"
done
wait_for kubectl get serviceaccount/default storageclass/local configmap/kube-root-ca.crt
wait_for getent hosts kubernetes.default.svc.cluster.local
wait_for test -e s3/ready
echo ready >&3
wait
