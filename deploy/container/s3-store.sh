#!/usr/bin/env bash
# Creates the bucket in the compose file's S3 store, and makes it the region's backup store.
set -euo pipefail

endpoint=https://s3:8443
bucket() {
    curl --silent --show-error --fail --max-time 20 --cacert /s3/ca.crt --aws-sigv4 aws:amz:us-east-1:s3 \
        --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' --config - --output /dev/null "$@" "$endpoint/backups" \
        <<<"user = $(</s3/access.key):$(</s3/secret.key)"
}
bucket --head 2>/dev/null || bucket --request PUT
reeve backup store add s3://backups/tenants --region "$REEVE_REGION" --endpoint "$endpoint" --ca-file /s3/ca.crt \
    --access-key-file /s3/access.key --secret-key-file /s3/secret.key
