#!/usr/bin/env bash
# Entrypoint of a registry node. With an empty volume it joins as a new node; the admin container removes the old one.
set -euo pipefail
# shellcheck source=deploy/container/common.sh
source "$(dirname "$0")/common.sh"
trap 'exit 0' TERM

# The root key stays in memory, so that a copy of the volume cannot be read. The node insists on mode 0600.
root_key=/tmp/root.key
[ -s /invitations/root.key ] || log "waiting for /invitations/root.key from the admin container"
until [ -s /invitations/root.key ]; do pause 1; done
(umask 077 && cat /invitations/root.key >"$root_key")

if [ ! -e "$state/data/node_id" ]; then
    join_cluster --root-key "$root_key"
elif ! is_valid "$state/node.crt"; then
    reeve-registry --config "$state/registry.toml" renew-certificate
fi
exec reeve-registry --config "$state/registry.toml"
