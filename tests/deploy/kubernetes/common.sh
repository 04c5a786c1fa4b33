# shellcheck shell=bash disable=SC2034
# Settings and functions that the cluster's scripts share.

scripts=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
repo=${scripts%/tests/deploy/kubernetes}
state=${KUBE_DIR:?run tests/deploy/kubernetes.sh}/state
logs=$KUBE_DIR/logs

# Node N has the address 10.99.0.1N, and its pods are in 10.244.N.0/24.
nodes=(1 2 3)
control_address=10.99.0.1
s3_host=s3.test
s3_endpoint=https://$s3_host:8443
s3_bucket=backups

fail() {
    echo "kubernetes: $1" >&2
    exit "${2:-1}"
}

unavailable() { fail "$1" 3; }

# Repeats a command until it succeeds.
wait_for() {
    local deadline=$((SECONDS + 300)) output
    until output=$("$@" 2>&1); do
        [ "$SECONDS" -lt "$deadline" ] || fail "timed out waiting for $*: $output"
        sleep 1
    done
}

new_key=(-x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 30)

# These two write to the current folder.
create_ca() { openssl req "${new_key[@]}" -subj "/CN=$1" -keyout ca.key -out ca.crt; }

# create_certificate FILE SUBJECT [OPTION]...
create_certificate() {
    openssl req "${new_key[@]}" -CA ca.crt -CAkey ca.key -keyout "$1.key" -out "$1.crt" -subj "$2" \
        -addext basicConstraints=CA:FALSE "${@:3}"
}

# node_ctr NODE ARGUMENT... The relative path keeps the socket's name short enough.
node_ctr() { (cd "$state/node-$1/run/containerd" && "$state/bin/ctr" --address containerd.sock --namespace k8s.io "${@:2}"); }
