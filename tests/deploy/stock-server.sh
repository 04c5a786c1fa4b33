#!/usr/bin/env bash
# Runs inside a sandbox with systemd, and sets up what a team runs without Reeve: Debian's cluster `main` with the databases
# shop1 to shopCOUNT, PgBouncer in front of it, and a job that logs in as postgres. The cluster `twin` starts with the same
# contents, and is then stopped.
#   stock-server.sh COUNT
# The sandbox hides the distribution's units, so the caller must have put postgresql.service, postgresql@.service and
# pgbouncer.service back.
set -euo pipefail
count=$1
[ -d /.old ] || { echo "stock-server: this deletes /etc/postgresql, so it runs only in a sandbox" >&2 && exit 1; }
cd /
export LANG=C.UTF-8

# Debian starts a cluster through this generator, which reads start.conf.
install -D -t /usr/local/lib/sandbox-generators /usr/lib/systemd/system-generators/postgresql-generator
units=/etc/systemd/system
cat >$units/postgresql-folders.service <<'UNIT'
[Unit]
DefaultDependencies=no
Before=sysinit.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=systemd-tmpfiles --create postgresql-common.conf
[Install]
WantedBy=sysinit.target
UNIT
cat >$units/job.service <<'UNIT'
[Service]
Type=oneshot
User=postgres
ExecStart=psql -Xq --dbname reports --command "INSERT INTO run DEFAULT VALUES"
UNIT
cat >$units/job.timer <<'UNIT'
[Timer]
OnActiveSec=1
OnUnitInactiveSec=3
AccuracySec=1
[Install]
WantedBy=multi-user.target
UNIT
systemctl enable --now postgresql-folders

rm -rf /etc/postgresql/*
version=$(find /usr/lib/postgresql/*/bin/postgres | cut -d / -f 5 | sort -n | tail -n 1)
pg_createcluster "$version" main --port 5432 -- --no-sync
pg_createcluster "$version" twin --port 5433 --start-conf manual -- --no-sync
systemctl daemon-reload
systemctl enable --now postgresql
pg_ctlcluster "$version" twin start

sql() { setpriv --reuid postgres --regid postgres --init-groups psql -XAtq --set ON_ERROR_STOP=1 "$@"; }
sql --command "CREATE ROLE shop LOGIN PASSWORD 'shop-password'"
verifier=$(sql --command "SELECT rolpassword FROM pg_authid WHERE rolname = 'shop'")
sql --port 5433 --command "CREATE ROLE shop LOGIN PASSWORD '$verifier'"
migration='CREATE TABLE sale (n int PRIMARY KEY);'
for port in 5432 5433; do
    {
        printf '%s\n' 'CREATE DATABASE reports;' '\connect reports' 'CREATE TABLE run (at timestamptz DEFAULT now());'
        for number in $(seq "$count"); do
            printf '%s\n' '\connect postgres' "CREATE DATABASE shop$number OWNER shop;" "\\connect shop$number" \
                "SET ROLE shop; $migration INSERT INTO sale SELECT generate_series(1, $number * 100);"
        done
    } | sql --port $port
done
pg_ctlcluster "$version" twin stop
mkdir -p /srv/migrations
echo "$migration" >/srv/migrations/V1__sales.sql

sed -i 's/^\[databases\]/&\n* = host=127.0.0.1 port=5432/' /etc/pgbouncer/pgbouncer.ini
echo '"shop" "shop-password"' >/etc/pgbouncer/userlist.txt
systemctl enable --now pgbouncer job.timer
