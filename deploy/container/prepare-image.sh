#!/usr/bin/env bash
# Creates the image's user and its mount points, and prepares PostgreSQL for pods.
# A new Docker volume inherits the owner of its mount point.
set -euo pipefail

groupadd --gid 10001 reeve
useradd --uid 10001 --gid 10001 --no-create-home --home-dir /var/lib/reeve reeve
install -d -o reeve -g reeve /var/lib/reeve /invitations /published/registry /published/db /s3 /etc/reeve/store

# initdb starts a server with these settings. In a pod that has requested no huge pages, using them kills that server.
for sample in /usr/share/postgresql/*/postgresql.conf.sample; do
    echo 'huge_pages = off' >>"$sample"
done
