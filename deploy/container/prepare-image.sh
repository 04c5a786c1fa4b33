#!/usr/bin/env bash
# Creates the image's user and its mount points. A new Docker volume inherits the owner of its mount point.
set -euo pipefail

groupadd --gid 10001 reeve
useradd --uid 10001 --gid 10001 --no-create-home --home-dir /var/lib/reeve reeve
install -d -o reeve -g reeve /var/lib/reeve /invitations /published/registry /published/db /s3
