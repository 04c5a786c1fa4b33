"""Runs applications.sh and pool.sh against a Kubernetes API and a `reeve` that keep their state in files.

Also renders the chart's objects for applications.
"""

import base64
import json
import os
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

ROOT = Path(__file__).resolve().parents[2]
SCRIPTS = ROOT / "deploy/container"
# An object's file is named by the last part of its path. `read-only` refuses every change.
CURL = r"""#!/bin/bash
cd "$(dirname "$0")"
url=${!#} && file=${url##*/}
[ -e "$file" ] || { printf 404; exit; }
if [[ $* = *PATCH* ]]; then
    [ ! -e read-only ] || { printf '{"message": "forbidden"}403'; exit; }
    echo "patch $file" >>changes
    jq -s '.[0] * .[1] | del(.data[] | nulls)' "$file" - >patched && mv patched "$file"
fi
cat "$file" && printf 200
"""
REEVE = r"""#!/bin/bash
cd "$(dirname "$0")"
edit() { jq "$@" tokens >edited && mv edited tokens; }
case "$1 $2" in
"ca bundle") cat roots ;;
"enrollment-token ls") cat tokens ;;
"enrollment-token create")
    id=$(openssl rand -hex 6) subject=
    [[ ! $* =~ --oidc-subject\ ([^ ]+) ]] || { subject=${BASH_REMATCH[1]} && cat >given-keys; }
    edit --arg id "$id" --arg name "$4" --arg subject "$subject" \
        '.tokens += [{$id, principal_id: "spiffe://main/svc/\($name)", oidc_subjects: ([$subject] - [""])}]'
    echo "create $4" >>changes
    echo "{\"token\": \"jt_${id}_secret_pin\"}" ;;
"enrollment-token revoke") edit --arg id "$3" 'del(.tokens[] | select(.id == $id))' ;;
"principal revoke")
    [ ! -e in-use ] || { echo "a saved URL stops (--stop-services)" >&2; exit 4; }
    edit --arg id "spiffe://main/$3" 'del(.tokens[] | select(.principal_id == $id))'
    [[ $* = *--only* ]] && echo "revoke only $3" >>changes || echo "revoke $3" >>changes ;;
pool*)
    trap 'echo stop >>changes; exit' TERM
    echo "start $2 $(<"$4") $(<"$REEVE_JOIN_TOKEN_FILE")" >>changes
    until [ -e revoked ]; do sleep 0.05; done
    exit 5 ;;
*) exit 2 ;;
esac
"""
ROUND = """set -uo pipefail
source "$1/common.sh"; source "$1/kubernetes/api.sh"; source "$1/kubernetes/applications.sh"
service_account=$PWD reasons=$PWD/reasons nodes=(n0 n1)
reconcile_applications
"""
POOL = {"name": "portal", "namespace": "prod", "secret": "reeve-portal", "serviceAccount": ""}
CLIENT = {**POOL, "serviceAccount": "portal"}
OWN = "reeve-pool-portal-invitations"
KEY = "reeve-portal-pool-key"


class Fleet(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name, text in {"curl": CURL, "reeve": REEVE, "token": "", "changes": "", "roots": "old\n"}.items():
            (self.folder / name).write_text(text)
            (self.folder / name).chmod(0o755)
        for name in ["reeve-portal", KEY, OWN]:
            self.put(name, {})
        self.put("tokens", {"tokens": [{"id": "own", "principal_id": "spiffe://main/svc/portal", "oidc_subjects": []}]})
        self.put("openid-configuration", {"issuer": "https://issuer.test"})
        self.put("jwks", {"keys": [{"kid": "a"}, {"kid": "b"}]})
        self.env = {
            **os.environ,
            "PATH": f"{self.folder}:{os.environ['PATH']}",
            "TMPDIR": str(self.folder),
            "NAMESPACE": "reeve",
            "REEVE_KUBERNETES_API": "https://127.0.0.1:1",
            "REEVE_REVISION": "1",
        }

    def put(self, name: str, value: object) -> None:
        (self.folder / "next").write_text(json.dumps(value))
        (self.folder / "next").replace(self.folder / name)

    def get(self, name: str) -> dict[str, Any]:
        return cast("dict[str, Any]", json.loads((self.folder / name).read_text()))

    def data(self, name: str) -> dict[str, str]:
        return {key: base64.b64decode(text).decode() for key, text in self.get(name).get("data", {}).items()}

    def edit(self, name: str, changes: dict[str, str]) -> None:
        """An empty value removes its key."""
        data = {key: base64.b64encode(text.encode()).decode() for key, text in (self.data(name) | changes).items()}
        self.put(name, self.get(name) | {"data": {key: text for key, text in data.items() if text}})

    def changes(self) -> list[str]:
        return (self.folder / "changes").read_text().splitlines()


class Applications(Fleet):
    def round(self, *applications: dict[str, str], reason: str = "") -> list[str]:
        """Runs one round, which ends with this reason or none, and returns what it changed."""
        for name in ["changes", "reasons"]:
            (self.folder / name).write_text("")
        env = self.env | ({"REEVE_APPLICATIONS": json.dumps(applications)} if applications else {})
        command = ["bash", "-c", ROUND, "round", str(SCRIPTS)]
        ran = subprocess.run(command, cwd=self.folder, env=env, capture_output=True, text=True, check=False)
        found = (self.folder / "reasons").read_text().removesuffix("\0").replace("\0", "\n")
        self.assertRegex(found, reason or r"\A\Z", ran.stderr)
        self.assertEqual(ran.returncode, 1 if reason else 0, ran.stderr)
        self.assertEqual(ran.stdout, "")
        return self.changes()

    def ids(self) -> list[str]:
        return [token["id"] for token in self.get("tokens")["tokens"]]

    def test_a_pools_password_and_certificate_outlive_its_namespace_until_they_are_deleted(self) -> None:
        self.round(POOL)
        first, own = self.data("reeve-portal"), self.data(OWN)
        self.assertEqual((first["PGHOST"], first["PGSSLMODE"]), ("reeve-pool-portal.reeve.svc", "require"))
        self.assertEqual((first["PGPASSWORD"], first["REEVE_POOL_CA"]), (own["password"], own["tls.crt"]))
        self.assertNotRegex(json.dumps(first), "jt_|PRIVATE")
        self.assertEqual(self.round(POOL), [])

        self.put(OWN, {})
        self.round(POOL)
        self.assertEqual(self.data("reeve-portal"), first)
        self.assertEqual(self.data(OWN)["tls.key"], own["tls.key"])
        self.assertEqual(self.ids(), ["own", self.data(OWN)["REEVE_JOIN_TOKEN"][3:15]])

        self.edit("reeve-portal", {"PGPASSWORD": ""})
        self.edit(KEY, {"tls.key": ""})
        self.round(POOL)
        for key, own_key in [("PGPASSWORD", "password"), ("ca.crt", "tls.crt")]:
            self.assertNotEqual(self.data("reeve-portal")[key], first[key])
            self.assertEqual(self.data("reeve-portal")[key], self.data(OWN)[own_key])

        self.env["NAMESPACE"] = "other"
        self.assertIn(f"patch {KEY}", self.round(POOL))

    def test_a_clients_token_follows_the_signing_keys_and_the_roots(self) -> None:
        self.round(CLIENT)
        self.assertEqual(self.data("reeve-portal")["REEVE_NODES"], "n0:7400,n1:7400")
        self.assertEqual(self.get("tokens")["tokens"][1]["oidc_subjects"], ["system:serviceaccount:prod:portal"])
        for roots, keys, is_replaced in [("old new", "ab", True), ("new old", "ba", False), ("new old", "c", True)]:
            with self.subTest(roots=roots, keys=keys):
                (self.folder / "roots").write_text(roots.replace(" ", "\n"))
                self.put("jwks", {"keys": [{"kid": key} for key in keys]})
                self.assertEqual("create helm-client-portal" in self.round(CLIENT), is_replaced)
        self.assertEqual(self.round(CLIENT), [])
        self.assertEqual(self.get("given-keys"), self.get("jwks"))
        self.assertEqual(self.ids(), ["own", self.data("reeve-portal")["REEVE_JOIN_TOKEN"][3:15]])

    def test_only_the_identity_of_a_removed_or_changed_application_is_revoked(self) -> None:
        self.round(POOL)
        self.assertEqual(self.round(CLIENT)[0], "revoke only svc/helm-pool-portal")
        self.assertNotIn("PGPASSWORD", self.data("reeve-portal"))
        other = {**CLIENT, "serviceAccount": "other"}
        (self.folder / "in-use").touch()
        self.assertEqual(self.round(other, reason="^failed: .*--stop-services"), [])
        (self.folder / "in-use").unlink()
        self.assertEqual(self.round(other)[:2], ["revoke svc/helm-client-portal", "create helm-client-portal"])
        self.assertEqual(self.round(), ["revoke svc/helm-client-portal"])
        self.assertEqual(self.ids(), ["own"])

    def test_a_problem_is_reported_and_holds_up_no_other_application(self) -> None:
        absent = {**POOL, "name": "absent", "secret": "absent"}
        self.round(absent, POOL, reason="^failed: application absent: .*helm upgrade")
        own = self.data(OWN)
        self.assertIn("REEVE_JOIN_TOKEN", own)
        for password in ["short", "ends-with-a-line-break\n"]:
            self.edit("reeve-portal", {"PGPASSWORD": password})
            self.round(POOL, reason="^failed: .*PGPASSWORD")
        self.assertEqual(self.data(OWN), own)

    def test_tokens_that_cannot_be_stored_do_not_pile_up(self) -> None:
        (self.folder / "read-only").touch()
        for _ in range(2):
            self.round(CLIENT, reason="^working: .*403.*forbidden")
            self.assertEqual(len(self.ids()), 2)


class Pool(Fleet):
    def start(self) -> subprocess.Popen[bytes]:
        env = self.env | {"REEVE_POOL_POLL_SECONDS": "0.05", "REEVE_POOL_DRAIN_SECONDS": "1"}
        command = [str(SCRIPTS / "kubernetes/pool.sh"), OWN, "--tenant=a"]
        pool = self.enterContext(subprocess.Popen(command, env=env, stderr=subprocess.DEVNULL))
        self.addCleanup(pool.terminate)
        self.edit(OWN, {"REEVE_JOIN_TOKEN": "t1", "password": "p1", "tls.crt": "c", "tls.key": "k"})
        self.wait_until(lambda: self.changes() == ["start --tenant=a p1 t1"])
        return pool

    def wait_until(self, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + 30
        while not condition():
            self.assertLess(time.monotonic(), deadline, self.changes())
            time.sleep(0.05)

    def test_it_restarts_for_a_new_password_and_serves_while_it_leaves_the_service(self) -> None:
        pool = self.start()
        self.edit(OWN, {"REEVE_JOIN_TOKEN": "t2"})
        time.sleep(0.5)
        (self.folder / OWN).rename(self.folder / "away")
        time.sleep(0.5)
        (self.folder / "away").rename(self.folder / OWN)
        self.edit(OWN, {"password": "p2"})
        self.wait_until(lambda: self.changes()[1:] == ["stop", "start --tenant=a p2 t2"])
        began = time.monotonic()
        pool.terminate()
        self.wait_until(lambda: self.changes()[3:] == ["stop"])
        self.assertGreaterEqual(time.monotonic() - began, 1)
        self.assertEqual(pool.wait(30), 0)

    def test_the_container_ends_with_the_pools_failure(self) -> None:
        pool = self.start()
        (self.folder / "revoked").touch()
        self.assertEqual(pool.wait(30), 5)


class Chart(unittest.TestCase):
    def render(self, **applications: object) -> subprocess.CompletedProcess[str]:
        helm = subprocess.run([ROOT / "scripts/tools/tool.sh", "helm"], capture_output=True, text=True, check=False)
        if helm.returncode == 3 and not os.environ.get("CI"):
            self.skipTest(helm.stderr)
        values = {"image": {"repository": "reeve"}, "store": {"url": "s3://backups"}, "applications": applications}
        command = [helm.stdout.strip(), "template", str(ROOT / "deploy/helm/reeve"), "--namespace=reeve", "--values=-"]
        command.append("--show-only=templates/applications.yaml")
        return subprocess.run(command, input=json.dumps(values), capture_output=True, text=True, check=False)

    def test_a_pool_gets_its_tenants_and_settings_and_a_client_gets_no_pool(self) -> None:
        settings = {"max_client_conn": 1000000, "server_check_query": "select '$(NAMESPACE)'"}
        ran = self.render(
            portal={"namespace": "prod", "tenants": ["a"], "pool": {"settings": settings}},
            worker={"namespace": "prod", "serviceAccount": "worker"},
        )
        for text in ["--tenant=a", "max_client_conn=1000000", "'$$(NAMESPACE)'", 'resourceNames: ["reeve-worker"]']:
            self.assertIn(text, ran.stdout, ran.stderr)
        self.assertNotIn("reeve-pool-worker", ran.stdout)

    def test_values_that_would_be_ignored_or_would_share_a_secret_are_refused(self) -> None:
        prod = {"namespace": "prod"}
        cases: list[tuple[dict[str, object], str]] = [
            ({"a": {"namespace": "reeve"}}, "another namespace"),
            ({"a": prod | {"serviceAccount": "a", "tenants": ["a"]}}, "covers all tenants"),
            ({"a": prod, "a-pool-key": prod}, "both use the Secret prod/reeve-a-pool-key"),
            ({"a": prod | {"pool": {"settings": {"client_tls_sslmode": "disable"}}}}, "sets client_tls_sslmode"),
        ]
        for applications, message in cases:
            with self.subTest(message):
                self.assertIn(message, self.render(**applications).stderr)


if __name__ == "__main__":
    unittest.main()
