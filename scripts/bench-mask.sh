#!/usr/bin/env bash
# Compares the time of a masked copy with that of a plain one, in alternating rounds on one `reeve dev`.
#   scripts/bench-mask.sh BIN_DIR [PATIENTS] [ROUNDS]    `make bench-mask` builds the programs
set -euo pipefail
cd "$(dirname "$0")/.."

PATH=${1:?the folder with reeve, reeve-registry and reeve-agent}:$PATH
patients=${2:-200000}
rounds=${3:-3}
dir=$(mktemp -d)
# PostgreSQL may run as another user.
chmod 711 "$dir"
export REEVE_CONFIG=$dir/admin.toml

mkdir "$dir/schema"
cat >"$dir/schema/1_init.sql" <<SQL
CREATE TABLE patient (id bigserial PRIMARY KEY, mrn varchar(12) NOT NULL UNIQUE, name text NOT NULL,
    email text UNIQUE, phone text, born date NOT NULL, active boolean NOT NULL);
CREATE TABLE visit (id bigserial PRIMARY KEY, patient_id bigint NOT NULL REFERENCES patient,
    admitted timestamptz NOT NULL, ward text NOT NULL, notes text NOT NULL);
CREATE INDEX ON visit (patient_id);
INSERT INTO patient SELECT n, 'HN-' || 10000000 + n, 'Patient ' || n, 'p' || n || '@clinic.test', '+84 ' || 900000000 + n,
    date '1950-01-01' + n % 25000, true FROM generate_series(1, $patients) n;
INSERT INTO visit SELECT n, 1 + n % $patients, timestamptz '2020-01-01' + n * interval '1 minute', 'ward ' || n % 20,
    repeat(md5(n::text), 3) FROM generate_series(1, 3 * $patients) n;
SQL
cat >"$dir/mask.toml" <<'TOML'
[tables."public.patient"]
id = "hash"
mrn = "hash"
name = { fake = "name" }
email = { fake = "email" }
phone = { fake = "phone" }
born = { shift = 180, by = "id" }
active = "keep"
[tables."public.visit"]
id = "hash"
patient_id = "hash"
admitted = { shift = 180, by = "patient_id" }
ward = "keep"
notes = { fake = "text" }
TOML

reeve dev --nodes 1 --regions vn --tenants 0 --examples deploy/examples --persist "$dir/fleet" >"$dir/dev.log" 2>&1 &
fleet=$!
trap 'kill $fleet 2>/dev/null && wait $fleet; rm -rf "$dir"' EXIT
until grep -q gRPC "$dir/dev.log"; do
    kill -0 $fleet 2>/dev/null || { cat "$dir/dev.log" >&2 && exit 1; }
    sleep 1
done

quietly() {
    reeve "$@" --timeout 30m >"$dir/last.log" 2>&1 || { cat "$dir/last.log" >&2 && exit 1; }
}
quietly backup policy --every off --drill-every off
quietly schema push clinic "$dir/schema"
quietly tenant create original --region vn --channel clinic
quietly backup create original

measure() {
    local kind=$1 start
    shift
    start=$(date +%s%3N)
    quietly restore original --backup latest --as copy "$@"
    echo "$kind $(($(date +%s%3N) - start))" | tee -a "$dir/times"
    quietly tenant delete copy --confirm copy --no-backup
}

echo "copy ms"
for _ in $(seq "$rounds"); do
    measure plain
    measure masked --mask "$dir/mask.toml"
done
awk '{ ms[$1] += $2 } END { printf "a masked copy takes %.2f x a plain one\n", ms["masked"] / ms["plain"] }' "$dir/times"
