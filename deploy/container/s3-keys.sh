#!/usr/bin/env bash
# Generates the access keys and the TLS certificate of the compose file's S3 store, once.
set -euo pipefail
umask 077
cd /s3
[ ! -e identities.json ] || exit 0

openssl rand -hex 10 >access.key
openssl rand -hex 20 >secret.key
new_key=(-x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 3650)
openssl req "${new_key[@]}" -subj '/CN=Reeve S3 CA' -keyout ca.key -out ca.crt
openssl req "${new_key[@]}" -subj /CN=s3 -CA ca.crt -CAkey ca.key -keyout server.key -out server.crt \
    -addext subjectAltName=DNS:s3 -addext basicConstraints=CA:FALSE
rm ca.key
jq -n --rawfile access access.key --rawfile secret secret.key '{identities: [{
    name: "reeve",
    credentials: [{accessKey: ($access | rtrimstr("\n")), secretKey: ($secret | rtrimstr("\n"))}],
    actions: ["Admin", "Read", "Write", "List"]
}]}' >identities.tmp
mv identities.tmp identities.json
