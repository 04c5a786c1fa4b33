#!/usr/bin/env bash
# Runs a Kubernetes cluster of three nodes in private namespaces, with an S3 store beside it and no route out.
#   kubernetes.sh start DIR                         start it; it runs until `stop`
#   kubernetes.sh serve DIR                         start it, print "ready", and stop it when standard input ends
#   kubernetes.sh run DIR COMMAND...                run a command in its network, with kubectl, helm and the S3_* variables
#   kubernetes.sh image DIR PROGRAMS TAG [SOURCE]   build localhost/reeve:TAG, and load it into the nodes
#   kubernetes.sh dump DIR                          print its pods, events and logs
#   kubernetes.sh stop DIR                          stop it, and delete its data; DIR/logs stays
# PROGRAMS is a folder with the three programs. SOURCE is the checkout with the Dockerfile, by default this one.
# Exit 3: it cannot run here.
set -euo pipefail
export PATH=$PATH:/usr/sbin:/sbin
umask 022

usage() {
    sed -n 's/^#   /usage: /p' "$0" >&2
    exit 2
}

[ $# -ge 2 ] || usage
action=$1
KUBE_DIR=$(realpath --canonicalize-missing "$2")
export KUBE_DIR
shift 2
# shellcheck source=tests/deploy/kubernetes/common.sh
source "$(dirname "$0")/kubernetes/common.sh"
# shellcheck source=tests/deploy/kubernetes/cgroups.sh
source "$scripts/cgroups.sh"
# The process that serves a cluster holds a lock on this file.
lock=$KUBE_DIR/kubernetes.lock

is_running() { [ -e "$lock" ] && ! flock --nonblock --shared "$lock" true; }

require_cluster() {
    if ! is_running || [ ! -s "$state/unshare.pid" ]; then fail "no cluster runs in $KUBE_DIR"; fi
}

# What the command starts ends with the cluster.
run() {
    require_cluster
    local namespaces
    namespaces=/proc/$(<"$state/unshare.pid")/ns
    exec nsenter "--net=$namespaces/net" "--mount=$namespaces/mnt" "--pid=$namespaces/pid_for_children" \
        env --chdir "$PWD" "PATH=$state/bin:$PATH" NO_PROXY='*' no_proxy='*' \
        "KUBECONFIG=$state/kubeconfig" "KUBECACHEDIR=$state/cache" "HELM_CACHE_HOME=$state/cache" \
        "S3_ENDPOINT=$s3_endpoint" "S3_BUCKET=$s3_bucket" "S3_CA_FILE=$state/s3/ca.crt" \
        "S3_ACCESS_KEY_FILE=$state/s3/access.key" "S3_SECRET_KEY_FILE=$state/s3/secret.key" "$@"
}

check_machine() {
    if [ "$(id -u)" != 0 ] || ! unshare --net --pid --cgroup --fork true; then
        unavailable "it needs root and namespaces"
    fi
    for program in buildah debootstrap runc iptables ip strip openssl curl jq; do
        command -v "$program" >/dev/null || unavailable "it needs $program; run scripts/setup.sh test-all"
    done
}

claim_folder() {
    mkdir -p "$KUBE_DIR"
    [ -e "$lock" ] || [ -z "$(ls -A "$KUBE_DIR")" ] || fail "$KUBE_DIR is not empty"
    exec 9>>"$lock"
    flock --timeout 1 9 || fail "a cluster already runs in $KUBE_DIR"
    trap clean_up EXIT
    rm -rf --one-file-system "$state" "$logs"
    # The cluster's keys give root's rights.
    install -d -m 700 "$state" "$logs"
    echo $$ >"$state/serve.pid"
    mkdir -p "$state"/overlay/{lower,upper,work}
    (cd "$state/overlay" && unshare --mount mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay lower) ||
        unavailable "it needs a folder that overlayfs can write to, unlike $KUBE_DIR"
}

link_tools() {
    local tool path
    mkdir "$state/bin"
    for tool in helm kubectl kube-{apiserver,controller-manager,scheduler,proxy} kubelet etcd coredns weed \
        busybox cni-plugins containerd; do
        path=$("$repo/scripts/tools/tool.sh" "$tool")
        ln -s "$path" "$state/bin/$tool"
    done
    ln -s "${path%/*}"/{ctr,containerd-shim-runc-v2} "$state/bin"
}

serve() {
    check_machine
    claim_folder
    link_tools 9>&-
    remove_stale_cgroups
    create_cgroups "$$" || unavailable "it needs to create cgroups with the cpu and memory controllers"
    # Every process and mount ends with these namespaces. Go's servers collect garbage less often, to save CPU.
    exec 3< <(exec env -i "PATH=$state/bin:$PATH" "HOME=$state" "KUBE_DIR=$KUBE_DIR" GOGC=300 \
        setpriv --pdeathsig KILL unshare --net --mount --pid --fork --kill-child --mount-proc \
        "$scripts/control-plane.sh" </dev/null 2>"$logs/start.log" 9>&-)
    cluster=$!
    if ! read -r -u 3; then
        tail -n 15 "$logs"/*.log "$logs"/*/*.log 2>/dev/null | cut -c 1-300 >&2 || true
        fail "the cluster did not start; its logs are in $logs"
    fi
    echo "$cluster" >"$state/unshare.pid"
    echo ready
    while read -r; do :; done
}

clean_up() {
    trap '' TERM INT HUP PIPE
    set +e
    if [ -n "${cluster:-}" ]; then
        # Process 1 exits after every other process in its namespace. Then unshare exits, which closes the pipe.
        xargs --no-run-if-empty kill -KILL <"/proc/$cluster/task/$cluster/children"
        cat <&3
    fi &>/dev/null
    remove_cgroups "$$"
    rm -rf --one-file-system "$state"
}

start() {
    local messages code=0
    messages=$(mktemp)
    # A FIFO that is also open for writing never ends.
    mkfifo "$messages.in"
    exec 3< <(exec setsid "$0" serve "$KUBE_DIR" <>"$messages.in" 2>"$messages")
    read -r -u 3 || wait $! || code=$?
    cat "$messages" >&2
    rm "$messages" "$messages.in"
    exit "$code"
}

stop() {
    [ -e "$lock" ] || fail "$KUBE_DIR is not the folder of a cluster"
    ! is_running || kill -TERM "$(<"$state/serve.pid")"
    exec 9>>"$lock"
    flock 9
    # A server that was killed has left these.
    remove_stale_cgroups
    rm -rf --one-file-system "$state"
}

case $action:$# in
start:0) start ;;
serve:0) serve ;;
stop:0) stop ;;
run:0) usage ;;
run:*) run "$@" ;;
dump:0) run "$scripts/dump.sh" ;;
image:[23]) require_cluster && exec unshare --mount --pid --fork --kill-child --mount-proc "$scripts/image.sh" "$@" ;;
*) usage ;;
esac
