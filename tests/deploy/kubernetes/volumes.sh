#!/usr/bin/env bash
# The provisioner of the default storage class. A volume is a folder on the node of its first pod, and is deleted with its
# claim. A claim can be expanded, but no size is enforced.
set -euo pipefail
# shellcheck source=tests/deploy/kubernetes/common.sh
source "$(dirname "$0")/common.sh"

# create VOLUME NODE NAMESPACE CLAIM SIZE
create() {
    # A new ext4 disk has this folder too.
    install -d -m 700 "$state/$2/lib/volumes/$1/lost+found"
    kubectl apply -f - <<END
apiVersion: v1
kind: PersistentVolume
metadata: { name: $1, annotations: { pv.kubernetes.io/provisioned-by: reeve.test/local } }
spec:
  storageClassName: local
  capacity: { storage: $5 }
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Delete
  claimRef: { namespace: "$3", name: "$4", uid: ${1#pvc-} }
  local: { path: /var/lib/volumes/$1 }
  nodeAffinity:
    required: { nodeSelectorTerms: [{ matchExpressions: [{ key: kubernetes.io/hostname, operator: In, values: [$2] }] }] }
END
}

# expand VOLUME NAMESPACE CLAIM SIZE
expand() {
    local capacity="{\"capacity\": {\"storage\": \"$4\"}}"
    kubectl patch persistentvolume "$1" --patch "{\"spec\": $capacity}" &&
        kubectl patch persistentvolumeclaim "$3" --namespace "$2" --subresource status --patch "{\"status\": $capacity}"
}

delete() {
    rm -rf "$state"/node-*/lib/volumes/"${1:?}"
    kubectl delete persistentvolume "$1" --ignore-not-found --wait=false
}

# handle KIND FILTER calls the function that the jq filter names for each change. The API server ends a watch at times.
handle() {
    local call
    while true; do
        kubectl get "$1" --all-namespaces --watch --output json |
            jq --unbuffered --raw-output "select(.spec.storageClassName == \"local\" and .metadata.deletionTimestamp == null) | $2" |
            while read -ra call; do "${call[@]}" </dev/null; done || true
        sleep 1
    done
}

kubectl apply -f - <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: local, annotations: { storageclass.kubernetes.io/is-default-class: "true" } }
provisioner: reeve.test/local
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
END

# shellcheck disable=SC2016
handle persistentvolumeclaims '
    .metadata.annotations["volume.kubernetes.io/selected-node"] as $node | .spec.resources.requests.storage as $size
    | "\(.metadata.namespace) \(.metadata.name) \($size)" as $claim
    | if $node and .spec.volumeName == null then "create pvc-\(.metadata.uid) \($node) \($claim)"
      elif .status.phase == "Bound" and .status.capacity.storage != $size then "expand \(.spec.volumeName) \($claim)"
      else empty end' &
handle persistentvolumes '
    select(.status.phase == "Released" and .spec.persistentVolumeReclaimPolicy == "Delete") | "delete \(.metadata.name)"' &
wait
