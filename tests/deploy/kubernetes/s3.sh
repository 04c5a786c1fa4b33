#!/usr/bin/env bash
# Runs SeaweedFS as the cluster's S3 store, with TLS, new keys and one bucket.
set -euo pipefail
# shellcheck source=tests/deploy/kubernetes/common.sh
source "$(dirname "$0")/common.sh"

mkdir -p "$state/s3/data"
cd "$state/s3"
create_ca 'Reeve S3 CA'
create_certificate server "/CN=$s3_host" -addext "subjectAltName=DNS:$s3_host"
access=$(openssl rand -hex 10) secret=$(openssl rand -hex 20)
printf %s "$access" >access.key
printf %s "$secret" >secret.key
jq -n --arg accessKey "$access" --arg secretKey "$secret" '{identities: [{
    name: "reeve", credentials: [{$accessKey, $secretKey}], actions: ["Admin", "Read", "Write", "List"]
}]}' >identities.json

# Its parts connect through sockets with fixed names in /tmp, so with a shared /tmp they would reach another cluster's.
# They also take ports such as 8080, so they leave 127.0.0.1 to port forwarding.
# shellcheck disable=SC2016
unshare --mount sh -c 'mount --bind . /tmp && cd /tmp && exec "$@"' sh "$(realpath "$state/bin/weed")" server -dir=data \
    -ip=127.0.0.2 -ip.bind=127.0.0.2 -master.telemetry=false -master.volumeSizeLimitMB=256 -volume.max=0 \
    -s3 -s3.ip.bind="$control_address" -s3.port.https="${s3_endpoint##*:}" -s3.port.iceberg=0 -s3.config=identities.json \
    -s3.cert.file=server.crt -s3.key.file=server.key &

request() {
    curl --silent --show-error --fail --max-time 20 --cacert ca.crt --aws-sigv4 aws:amz:us-east-1:s3 \
        --user "$access:$secret" --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "$s3_endpoint/$1" "${@:2}"
}
wait_for request ''
request "$s3_bucket" --request PUT
touch ready
wait
