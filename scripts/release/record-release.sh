#!/usr/bin/env bash
# Runs a release's programs, and packs what they store for tests/releases.
#   scripts/release/record-release.sh PROGRAMS ARCHIVE
set -euo pipefail

programs=$(realpath "${1:?the folder with the programs}")
archive=$(realpath -m "${2:?the archive to write}")
[ ! -e "$archive" ] || { echo "record-release: $archive exists, and a release's archive never changes" >&2 && exit 1; }
work=$(mktemp -d /tmp/reeve-release.XXXXXX)
chmod 755 "$work"
export PATH=$programs:$PATH REEVE_BIN_DIR=$programs REEVE_CONFIG=$work/config.toml
cd "$work"

reeve dev --regions vn --nodes 1 --members 3 --tenants 0 --persist fleet >dev.log 2>&1 </dev/null &
fleet=$!
mkdir -p out/notes provider/primary store-eu
# Receives webhooks and change events, and appends each body to the file that the URL's path names. The tests listen at the
# same address, to get the stored events again. They run in parallel, so give each release an address of its own.
sink_url=http://127.0.0.79:9477
python3 - <<'END' &
from http.server import BaseHTTPRequestHandler, HTTPServer
class Sink(BaseHTTPRequestHandler):
    def do_POST(self):
        with open("out" + self.path, "ab") as file:
            file.write(self.rfile.read(int(self.headers["Content-Length"])).rstrip() + b"\n")
        self.send_response(204)
        self.end_headers()
    def log_message(self, *args): pass
HTTPServer(("127.0.0.79", 9477), Sink).serve_forever()
END
sink=$!
agent=
pg_bin=/usr/lib/postgresql/15/bin
as_postgres() { if [ "$UID" = 0 ]; then runuser -u postgres -- "$@"; else "$@"; fi; }
clean_up() {
    kill "$sink"
    for pid in $agent $fleet; do kill "$pid" 2>/dev/null && wait "$pid"; done
    [ ! -e provider/primary/postmaster.pid ] || as_postgres "$pg_bin/pg_ctl" stop -D provider/primary
    rm -rf "$work"
}
trap clean_up EXIT

wait_for() {
    for _ in $(seq 300); do
        "$@" >/dev/null 2>&1 && return
        sleep 1
    done
    echo "record-release: timed out waiting for: $*" >&2
    exit 1
}
sql() { reeve psql one -- -XAtq -v ON_ERROR_STOP=1 -c "$1"; }
has_window() { reeve backup ls one | grep -q 'to now'; }

wait_for grep -q Ctrl-C dev.log
cat >out/notes/001_note.up.sql <<'END'
CREATE TABLE note (id bigint PRIMARY KEY, body text);
CREATE TABLE ward (id int PRIMARY KEY, name text);
CREATE TABLE patient (id int PRIMARY KEY, name text, given text, family text, born date, weight numeric(4, 1), pulse int, chart jsonb);
INSERT INTO ward VALUES (1, 'Khoa Nhi');
INSERT INTO patient SELECT n, 'name ' || n, 'given ' || n, 'family ' || n, CASE n WHEN 1 THEN '9999-12-31' ELSE date '1980-01-01' + n END,
    50 + n, 60 + 5 * n, jsonb_build_object('status', 'open', 'contacts', jsonb_build_array(jsonb_build_object('name', 'contact ' || n)), 'other', n)
    FROM generate_series(1, 9) n;
END
echo 'DROP TABLE note, ward, patient;' >out/notes/001_note.down.sql
reeve schema push notes out/notes --audit-tables patient --no-trial
reeve backup policy --every off
echo 'a-token-for-the-sink' >out/bearer-token
reeve webhook add billing --url "$sink_url/webhook-events.jsonl" --bearer-token-file out/bearer-token
reeve webhook set billing --rotate-secret --overlap 30d
for slug in one two; do reeve tenant create $slug --region vn --domain $slug.example --channel notes; done
reeve tenant suspend two
reeve group config set vn-1 work_mem=8MB
wait_for has_window

sql "INSERT INTO note SELECT n, 'ghi chú ' || n FROM generate_series(1, 100) n"
reeve backup create one -o json >out/first-backup.json
sql "INSERT INTO note SELECT n, 'ghi chú ' || n FROM generate_series(101, 150) n"
sleep 1
date -u +%Y-%m-%dT%H:%M:%S.%6NZ >out/time-with-150-rows
sleep 1
sql "INSERT INTO note SELECT n, 'ghi chú ' || n FROM generate_series(151, 170) n"
# A restore by time proves the archive, and makes the primary archive its newest WAL.
reeve restore one --time "$(cat out/time-with-150-rows)" --as one-earlier
reeve host invite agent db4.example --region vn --group vn-1 --allow 10.0.0.0/8 --out out/agent.invitation

cat >out/mask.toml <<'END'
empty = ["public.schema_migrations"]
[keep]
"public.ward" = ["id", "name"]
[tables."public.note"]
id = "keep"
body = "hash"
[tables."public.patient"]
id = "hash"
name = { fake = "vi_name" }
given = { fake = "vi_first_name" }
family = { fake = "vi_last_name" }
born = { shift = 180, by = "id", bounded = true }
weight = { noise = 2 }
pulse = { noise = "5%", min = 70, max = 100, by = "id" }
chart = { json = { status = "keep", "contacts.name" = { fake = "vi_name" } } }
END
echo 'a key for masking the notes' >out/mask.key
reeve tenant export one out/masked.dump --mask out/mask.toml --mask-key-file out/mask.key
reeve cdc create one --to "$sink_url/change-events.jsonl" --mask out/mask.toml
reeve group restart vn-1
wait_for grep -q '"id":170' out/change-events.jsonl

# An external server, in the layout from which the tests' `Provider` continues.
certificate() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 3650 "$@"; }
certificate -subj /CN=provider -keyout ca.key -out provider/ca.crt
certificate -subj /CN=server -keyout provider/server.key -out provider/server.crt -CA provider/ca.crt -CAkey ca.key \
    -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1
openssl rand -hex 16 >provider/password
[ "$UID" != 0 ] || chown -R postgres: provider
as_postgres "$pg_bin/initdb" -D provider/primary --username provider --auth-local trust --auth-host scram-sha-256 \
    --encoding UTF8 --locale C.UTF-8 --wal-segsize 1 --no-sync
port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
echo "include 'provider.conf'" >>provider/primary/postgresql.conf
as_postgres tee provider/primary/provider.conf <<END
listen_addresses = '127.0.0.1'
port = $port
unix_socket_directories = '$work/provider'
ssl = on
ssl_cert_file = '../server.crt'
ssl_key_file = '../server.key'
wal_level = logical
timezone = 'UTC'
default_text_search_config = 'pg_catalog.simple'
END
printf 'local all provider trust\nhostssl all all 127.0.0.1/32 scram-sha-256\n' >provider/primary/pg_hba.conf
as_postgres "$pg_bin/pg_ctl" start -D provider/primary --log provider/server.log
as_provider() { psql -Xq -v ON_ERROR_STOP=1 -h "$work/provider" -p "$port" -U provider "$@"; }
as_provider postgres <<END
CREATE ROLE admin LOGIN CREATEROLE CREATEDB REPLICATION PASSWORD '$(cat provider/password)' IN ROLE pg_monitor, pg_signal_backend;
GRANT SET ON PARAMETER session_replication_role TO admin;
GRANT CONNECT ON DATABASE postgres TO admin;
REVOKE ALL ON DATABASE postgres, template1 FROM PUBLIC;
END
reeve region create eu
reeve host invite agent 127.0.0.1 --name eu-1 --region eu --http 127.0.0.79:7413 --external "postgres://admin@127.0.0.1:$port" \
    --server-ca provider/ca.crt --password-file "$work/provider/password" --out out/external.invitation
reeve host join out/external.invitation --dir eu-1
reeve-agent --config eu-1/agent.toml run >eu-1.log 2>&1 &
agent=$!
reeve backup store add "file://$work/store-eu" --region eu
reeve schema push plain out/notes --no-trial
wait_for reeve tenant create four --region eu --domain four.example --channel plain --dry-run
for slug in four gone; do reeve tenant create $slug --region eu --domain $slug.example --channel plain; done
reeve tenant suspend four
reeve tenant delete gone --no-drill --confirm gone
reeve tenant erase gone --confirm gone
reeve tenant create three --region vn --allow-region eu --domain three.example --channel plain
reeve tenant move three --to eu-1 --online-only --switch now --allow-no-pitr
reeve secret rotate three
reeve tenant set three --quota 1GB
reeve cdc create three --to "$sink_url/external-events.jsonl" --region eu --tables ward --bearer-token-file out/bearer-token
wait_for grep -q 'Khoa Nhi' out/external-events.jsonl

# Two adopted databases: `Clinic A` has a history table, and `clinic_b` is sealed.
as_provider postgres <<'END'
CREATE ROLE app LOGIN PASSWORD 'old-password' ROLE admin;
CREATE ROLE reports LOGIN PASSWORD 'old-password';
CREATE DATABASE "Clinic A" OWNER app;
CREATE DATABASE clinic_b OWNER app;
END
as_provider 'Clinic A' -c 'SET ROLE app' \
    -c 'CREATE TABLE schema_migrations (version bigint PRIMARY KEY, dirty boolean NOT NULL)' \
    -c 'INSERT INTO schema_migrations VALUES (1, false)'
for database in 'Clinic A' clinic_b; do
    as_provider "$database" -c 'SET ROLE app' -f out/notes/001_note.up.sql -c 'GRANT SELECT ON ward TO reports' \
        -c 'ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO reports'
    "$pg_bin/pg_dump" --schema-only --create -h "$work/provider" -p "$port" -U provider "$database" >>out/before-adoption.sql
done
reeve tenant adopt 'Clinic A' --domain clinic-a.example --channel plain
reeve tenant adopt clinic_b --domain clinic-b.example --channel plain --schema-version 1
reeve tenant seal clinic-b --force

reeve tenant set one-earlier --quota 8MiB --on-quota block --force
reeve group slow-statements vn-1 500ms
reeve maintain analyze one three
reeve integrity check one
reeve backup base verify vn-1
reeve enrollment-token create --name portal >out/enrollment.token
reeve cluster join-token --role auditor --name vera --out vera.token
REEVE_CONFIG=$work/vera.toml reeve cluster enroll --token-file vera.token --name vera --nodes "$(reeve context get dev -o json | grep -om1 '127.0.0.1:[0-9]*')"
reeve principal edit vera --name 'Vera Trần' --email vera@clinic.example
reeve audit set --regional-store vn --verify-every 7d
echo 'forbid (principal, action == Action::"tenant.erase", resource) unless { context.approved };' >erasure.cedar
reeve policy apply erasure.cedar
reeve token create --role auditor --name reports
reeve key recovery --root-key fleet/root.key --out out/recovery.key
reeve key rotate --root --backups
reeve backup create one -o json >out/last-backup.json
has_audited_ddl() { grep -q 'CREATE TABLE' <(reeve audit search --tenant one --log postgres --action ddl -o json); }
wait_for has_audited_ddl
wait_for grep -rq . eu-1/agent/history
reeve audit checkpoint
reeve audit key >out/audit.pub
reeve audit save-checkpoint out/audit.checkpoint
reeve cluster snapshot save out/backup.snapshot
reeve audit export out/audit.jsonl
for pid in $agent $fleet; do kill "$pid" && wait "$pid"; done
as_postgres "$pg_bin/pg_ctl" stop -D provider/primary
date +%s >out/stopped-at

mv fleet/{n1,admin,root.key} out
mv fleet/backups-vn out/store
for member in vn-1 vn-2 vn-3; do mv "fleet/$member/agent" "out/$member"; done
mv eu-1/agent out/eu-1
# xz stores the catalogs, which all databases have in common, only once.
tar --create --xz --owner=postgres --group=postgres --sort=name --directory provider --file out/external-server.tar.xz \
    primary password ca.crt server.crt server.key
tar --create --gzip --sparse --owner=0 --group=0 --sort=name --directory out --file "$archive" .
