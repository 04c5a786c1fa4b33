"""Runs the chart's check against stand-ins for the Kubernetes API and the image's programs."""

import json
import os
import shutil
import subprocess
import tempfile
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import Any

CONTAINER = Path(__file__).resolve().parents[2] / "deploy/container"
STAND_INS = {
    "kubernetes/api.sh": 'kube() { [ "$1" = GET ] && cat "$FILES/${2##*/}" 2>/dev/null || return "${API_STATUS:-4}"; }',
    "bin/reeve": """#!/bin/sh
case $1 in
version) echo "{\\"version\\": \\"$RELEASE\\"}" ;;
apply) cat "$2/fleet.yaml" >&2 && exit "${APPLY_STATUS:-5}" ;;
cluster) exit "${STORE_STATUS:-4}" ;;
# A running fleet fails the dry run, but its report shows that the key is right.
recover) [ -n "$WRONG_KEY" ] || echo '{"cluster": "main", "region": "local", "old_groups": [], "tenants": []}'; exit 4 ;;
esac""",
    "bin/psql": '#!/bin/sh\necho "psql (PostgreSQL) $POSTGRES (Debian 15.14-0+deb12u1)"',
}
OURS = {"app.kubernetes.io/part-of": "reeve"}


class Namespace:
    """A healthy fleet with the group `db`, and values that ask for no change. Each method returns the namespace."""

    def __init__(self) -> None:
        self.wanted: dict[str, dict[str, Any]] = {}
        self.sets: dict[str, dict[str, Any]] = {}
        self.claims: dict[str, dict[str, Any]] = {}
        self.groups: dict[str, dict[str, Any]] = {}
        self.pod: dict[str, Any] = {}
        self.state: dict[str, Any] | None = {
            "format": 1,
            "cluster": "main",
            "region": "local",
            "release": "0.5.2",
            "nodes": 3,
            "stores": ["s3://backups/reeve"],
            "registry_stores": ["s3://backups/reeve"],
            "groups": self.groups,
        }
        self.env = {
            "NAMESPACE": "fleet",
            "REEVE_CLUSTER": "main",
            "REEVE_REGION": "local",
            "REEVE_ALLOW": "fd00::/8,10.0.0.0/8,172.16.0.0/12",
            "REEVE_STORE_URL": "s3://backups/reeve",
            "REEVE_NODES": "reeve-registry-0.reeve-registry",
            "REEVE_MEMBERS": "db-0.db",
            "POD_IP": "172.31.255.254",
            "RELEASE": "0.5.2",
            "POSTGRES": "15.14",
        }
        self.add("reeve-admin", 1).add("reeve-registry", 3).add("db", 3)

    def add(self, name: str, replicas: int) -> "Namespace":
        pods = [f"{name}-{ordinal}" for ordinal in range(replicas)]
        self.want(name, replicas=replicas)
        self.sets[name] = {"replicas": replicas, "ready": replicas, "size": "20Gi", "manager": "Helm"}
        created = f"2030-01-{len(self.claims) + 1:02}T00:00:00Z"
        self.claims |= {f"data-{pod}": {"size": "20Gi", "created": created, "labels": OURS} for pod in pods}
        if not name.startswith("reeve-"):
            self.groups[name] = {"members": pods, "databases": 4, "fenced": False, "healthy": True, "postgres": 15}
        return self

    def want(self, name: str, **values: object) -> "Namespace":
        defaults = {"replicas": 3, "size": "20Gi", "storageClass": "", "ownImage": False}
        self.wanted[name] = self.wanted.get(name, defaults) | values
        return self

    def drop(self, name: str) -> "Namespace":
        del self.wanted[name]
        return self

    def given(self, **env: str) -> "Namespace":
        self.env |= env
        return self

    def runs(self, name: str, **facts: object) -> "Namespace":
        self.sets[name] |= facts
        return self

    def group(self, name: str, **facts: object) -> "Namespace":
        self.groups[name] |= facts
        return self

    def record(self, **facts: object) -> "Namespace":
        self.state = (self.state or {}) | facts
        return self

    def forget(self) -> "Namespace":
        self.state = None
        return self

    def resize(self, size: str, *claims: str) -> "Namespace":
        for claim in claims:
            self.claims[claim]["size"] = size
        return self

    def neighbour(self) -> "Namespace":
        self.claims["data-redis-r7-0"] = {"size": "1Gi", "created": "2031-01-01T00:00:00Z", "labels": {}}
        self.claims["uploads"] = self.claims["data-redis-r7-0"]
        return self

    def delete_sets(self, *names: str) -> "Namespace":
        self.sets = {name: one for name, one in self.sets.items() if names and name not in names}
        return self

    def delete_claims(self, prefix: str = "") -> "Namespace":
        self.claims = {name: one for name, one in self.claims.items() if not name.startswith(f"data-{prefix}")}
        return self

    def empty(self) -> "Namespace":
        return self.delete_sets().delete_claims().forget().given(STORE_STATUS="0")

    def lose_registry(self) -> "Namespace":
        return self.delete_sets().delete_claims("reeve-")

    def recover(self) -> "Namespace":
        return self.drop("db").want("db-r1").given(REEVE_RECOVERY="1")

    def recovered(self) -> "Namespace":
        return self.recover().delete_sets("db").add("db-r1", 3)

    def responses(self) -> dict[str, object]:
        def volume(one: dict[str, Any]) -> dict[str, object]:
            return {"resources": {"requests": {"storage": one["size"]}}}

        sets = [
            {
                "metadata": {"name": name, "labels": OURS | {"app.kubernetes.io/managed-by": one["manager"]}},
                "spec": {
                    "replicas": one["replicas"],
                    "template": {"spec": {"containers": [{"env": [{"name": "REEVE_CLUSTER", "value": "main"}]}]}},
                    "volumeClaimTemplates": [{"spec": volume(one)}],
                },
                "status": {"readyReplicas": one["ready"]} if one["ready"] else {},
            }
            for name, one in self.sets.items()
        ]
        claims = [
            {
                "metadata": {"name": name, "labels": one["labels"], "creationTimestamp": one["created"]},
                "spec": volume(one) | {"storageClassName": "standard"},
            }
            for name, one in self.claims.items()
        ]
        record = {"reeve-state": {"data": {"state.json": json.dumps(self.state)}}} if self.state else {}
        return {"statefulsets": {"items": sets}, "persistentvolumeclaims": {"items": claims}, **record}


Change = Callable[[Namespace], Namespace]
DB_CLAIMS = ["data-db-0", "data-db-1", "data-db-2"]
TWO = ["db-0", "db-1"]
PATCH = """--patch '{"spec":{"resources":{"requests":{"storage":"1Ti"}}}}'"""
ORPHAN = "  kubectl -n fleet delete statefulset db --cascade=orphan\n"

NEW: dict[str, Change] = {
    "an empty namespace": lambda n: n.empty(),
    "another program's claims": lambda n: n.empty().neighbour(),
    "an IPv6 pod": lambda n: n.empty().given(POD_IP="fd00::5"),
    "every address is allowed": lambda n: n.empty().given(REEVE_ALLOW="0.0.0.0/0"),
    "a recovery beside the lost fleet's claims and record": lambda n: n.lose_registry().recover(),
}
FITTING: dict[str, Change] = {
    "no change": lambda n: n.neighbour(),
    "installed again": lambda n: n.delete_sets(),
    "more of everything": lambda n: n.want("db", replicas=5).want("reeve-registry", replicas=5).want("two"),
    "one member fewer": lambda n: n.want("db", replicas=2),
    "members that never joined": lambda n: n.runs("db", replicas=5).group("db", healthy=False),
    "nodes that never joined": lambda n: n.runs("reeve-registry", replicas=5),
    "a member is being removed": lambda n: n.want("db", replicas=2).runs("db", replicas=2, ready=1),
    "a member on a new claim": lambda n: n.runs("db", replicas=2).group("db", members=TWO).delete_claims("db-2"),
    "an empty, fenced group": lambda n: n.add("two", 1).drop("db").group("db", databases=0, fenced=True),
    "the same size in other units": lambda n: n.want("db", size="20480Mi"),
    "enlarged as advised": lambda n: n.want("db", size="1Ti").resize("1Ti", *DB_CLAIMS).delete_sets("db"),
    "the claims' class by name": lambda n: n.delete_sets().want("db", storageClass="standard"),
    "a slash after the store": lambda n: n.given(REEVE_STORE_URL="s3://backups/reeve/"),
    "a first store": lambda n: n.record(stores=[]).given(REEVE_STORE_URL="s3://other"),
    "an earlier patch": lambda n: n.given(RELEASE="0.5.0"),
    "the next release": lambda n: n.record(release="0.9.1").given(RELEASE="0.10.0"),
    "the next major release": lambda n: n.given(RELEASE="1.0.0"),
    "a group with its own image": lambda n: n.given(POSTGRES="17.2").want("db", ownImage=True).want("two"),
    "a recovered fleet beside the lost one's claims": lambda n: n.recovered(),
    "a temporary node": lambda n: n.recovered().record(nodes=4),
    "an unfinished install": lambda n: n.forget().runs("db", ready=0).want("db", replicas=1),
    "an unfinished registry": lambda n: n.forget().runs("reeve-registry", ready=1).want("reeve-registry", replicas=1),
    "adopted from kustomize": lambda n: n.runs("db", manager=None),
}
# By a part of the only refusal.
REFUSED: list[tuple[str, Change]] = [
    ("delete pvc data-db-0 data-db-1 data-db-2", lambda n: n.lose_registry()),
    ("172.32.0.1, which is outside `allow`", lambda n: n.empty().given(POD_IP="172.32.0.1")),
    ("with `kubectl apply -k`", lambda n: n.forget().runs("db", manager=None).want("db", size="1Ti")),
    ("Set `cluster: main`", lambda n: n.given(REEVE_CLUSTER="other")),
    ("Set `cluster: main`", lambda n: n.forget().given(REEVE_CLUSTER="other")),
    ("Set `region: local`", lambda n: n.delete_sets().given(REEVE_REGION="eu")),
    ("backups go to s3://backups/reeve", lambda n: n.given(REEVE_STORE_URL="s3://backups/reeve2")),
    ("cannot open the data of the running 0.5.2", lambda n: n.given(RELEASE="0.4.9")),
    ("cannot skip a release", lambda n: n.given(RELEASE="0.7.0")),
    ("a later release of Reeve", lambda n: n.record(format=2)),
    ("Set `groups.db.image` to an image with 15", lambda n: n.given(POSTGRES="17.2")),
    ("holds a fleet with `recovery: 0`", lambda n: n.recover()),
    ("holds a fleet with `recovery: 0`", lambda n: n.delete_sets().forget().recover()),
    ("with `recovery: 1`", lambda n: n.recovered().drop("db-r1").want("db").given(REEVE_RECOVERY="0")),
    ("`reeve group drain db` and `reeve group fence db`", lambda n: n.drop("db").want("two")),
    ("db, which still has databases", lambda n: n.delete_sets().drop("db").want("two").group("db", fenced=True)),
    ("db, which is not fenced", lambda n: n.drop("db").want("two").group("db", databases=0)),
    ("has not recorded whether it has tenants", lambda n: n.forget().drop("db").want("two")),
    ("Keep `groups.db`", lambda n: n.recovered().drop("db-r1").want("two-r1")),
    ("`registry.nodes` cannot be lowered", lambda n: n.want("reeve-registry", replicas=1)),
    ("`registry.nodes` cannot be lowered", lambda n: n.delete_sets().want("reeve-registry", replicas=1)),
    ("`registry.nodes` cannot be lowered", lambda n: n.forget().want("reeve-registry", replicas=1)),
    ("several members at once: db-1 db-2", lambda n: n.want("db", replicas=1)),
    ("several members at once", lambda n: n.runs("db", replicas=2).want("db", replicas=1)),
    ("db-2 may hold the only copy", lambda n: n.want("db", replicas=2).group("db", healthy=False)),
    ("db-2 may hold the only copy", lambda n: n.want("db", replicas=2).runs("db", ready=2)),
    ("db-2 may hold the only copy", lambda n: n.want("db", replicas=2).delete_sets()),
    ("has recorded its health", lambda n: n.forget().want("db", replicas=2)),
    ("delete pvc data-db-2\n", lambda n: n.runs("db", replicas=2).group("db", members=TWO)),
    ("delete pvc data-db-2\n", lambda n: n.delete_sets().group("db", members=TWO)),
    (f"patch pvc {' '.join(DB_CLAIMS)} {PATCH}\n{ORPHAN}", lambda n: n.want("db", size="1Ti")),
    (f"your command:\n{ORPHAN}", lambda n: n.want("db", size="1Ti").resize("1Ti", *DB_CLAIMS)),
    (f"pvc data-db-2 {PATCH}\n\n", lambda n: n.want("db", size="1Ti").resize("1Ti", *DB_CLAIMS[:2]).delete_sets()),
    ("cannot shrink from 20Gi to 21G", lambda n: n.want("db", size="21G")),
    ("Set `admin.volume.size` to 1Ti", lambda n: n.delete_sets().resize("1Ti", "data-reeve-admin-0")),
    ('from "" to "fast"', lambda n: n.want("reeve-registry", storageClass="fast")),
    ('from "standard" to "fast"', lambda n: n.delete_sets().want("db", storageClass="fast")),
]


class Check(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copytree(CONTAINER, self.folder, dirs_exist_ok=True)
        for script in self.folder.rglob("*.sh"):
            text = script.read_text(encoding="utf-8")
            for path in ["=/etc/reeve", "=/var/lib/reeve"]:
                text = text.replace(path, f"={self.folder}")
            script.write_text(text.replace("fleet=/fleet", f"fleet={self.folder}/copied"), encoding="utf-8")
        for name in ["bin", "key", "fleet", "copied"]:
            (self.folder / name).mkdir()
        (self.folder / "key/root.key").write_text("key", encoding="utf-8")
        (self.folder / "fleet/fleet.yaml").write_text("the file's problems", encoding="utf-8")
        for name, text in STAND_INS.items():
            (self.folder / name).write_text(text, encoding="utf-8")
            (self.folder / name).chmod(0o755)

    def check(self, namespace: Namespace, missing: str = "") -> subprocess.CompletedProcess[str]:
        files = tempfile.mkdtemp(dir=self.folder)
        for name, response in namespace.responses().items():
            if name != missing:
                Path(files, name).write_text(json.dumps(response), encoding="utf-8")
        Path(files, "job").write_text(json.dumps(namespace.pod), encoding="utf-8")
        (self.folder / "copied/fleet.yaml").unlink(missing_ok=True)
        path = f"{self.folder}/bin:{os.environ['PATH']}"
        env = namespace.env | {"PATH": path, "FILES": files, "REEVE_SETS": json.dumps(namespace.wanted)}
        env |= {"TMPDIR": files, "HOSTNAME": "job"}
        script = self.folder / "kubernetes/check.sh"
        return subprocess.run([script], env=env, capture_output=True, text=True, check=False, timeout=60)

    def test_safe_values_pass(self) -> None:
        for name, change in (NEW | FITTING).items():
            with self.subTest(name):
                ran = self.check(change(Namespace()))
                self.assertEqual((ran.returncode, ran.stderr), (0, ""))
                self.assertEqual("no fleet yet" in ran.stdout, name in NEW)

    def test_each_harmful_change_is_refused_with_its_remedy(self) -> None:
        for index, (text, change) in enumerate(REFUSED):
            with self.subTest(text, index=index):
                ran = self.check(change(Namespace()))
                self.assertEqual((ran.returncode, ran.stdout, ran.stderr.count("error: ")), (1, "", 1), ran.stderr)
                self.assertIn(text, ran.stderr)

    def test_all_refusals_are_listed_at_once(self) -> None:
        ran = self.check(Namespace().given(REEVE_REGION="eu").want("db", replicas=1, size="1Gi"))
        self.assertEqual((ran.returncode, ran.stderr.count("error: ")), (1, 3), ran.stderr)

    def test_what_cannot_be_read_is_never_taken_for_an_empty_namespace(self) -> None:
        for missing, status in [("statefulsets", "4"), ("persistentvolumeclaims", "1"), ("reeve-state", "1")]:
            with self.subTest(missing):
                ran = self.check(Namespace().given(API_STATUS=status), missing)
                self.assertEqual((ran.returncode, ran.stdout), (1, ""))

    def test_a_new_fleet_with_an_unusable_store_is_refused(self) -> None:
        ran = self.check(Namespace().empty().given(STORE_STATUS="1"))
        self.assertEqual((ran.returncode, ran.stdout), (1, ""))
        self.assertIn("the store cannot be used", ran.stderr)

    def test_wrong_keys_of_an_existing_fleet_stop_an_upgrade_and_never_fit(self) -> None:
        for text, env in [
            ("the store cannot be read", {"STORE_STATUS": "1"}),
            ("lacks this fleet's backups", {"STORE_STATUS": "0"}),
            ("cannot be opened with the key", {"WRONG_KEY": "yes"}),
        ]:
            for rollback, code in [("", 1), ("reeve", 0)]:
                with self.subTest(text, rollback=rollback):
                    ran = self.check(Namespace().given(REEVE_ROLLBACK=rollback, **env))
                    self.assertEqual((ran.returncode, "The values fit" in ran.stdout), (code, False))
                    self.assertIn(text, ran.stderr)

    def test_a_root_key_that_cannot_be_tried_is_not_checked(self) -> None:
        self.assertIn("The root key opens", self.check(Namespace()).stdout)
        runs = [
            self.check(one.given(WRONG_KEY="yes"))
            for one in (Namespace().record(registry_stores=[]), Namespace().forget())
        ]
        (self.folder / "key/root.key").unlink()
        for ran in [*runs, self.check(Namespace())]:
            self.assertEqual((ran.returncode, "Not checked: the root key" in ran.stdout), (0, True), ran.stderr)

    def test_a_refused_rollback_says_how_to_unblock_helm(self) -> None:
        remedy = "kubectl -n fleet delete secret --selector owner=helm,name=ehr,status=pending-rollback\n"
        for rollback in ["ehr", ""]:
            ran = self.check(Namespace().recover().given(REEVE_ROLLBACK=rollback))
            self.assertEqual((ran.returncode, ran.stderr.endswith(remedy)), (1, bool(rollback)), ran.stderr)

    def test_a_mistake_in_the_fleet_file_is_refused(self) -> None:
        for namespace in (Namespace(), Namespace().empty()):
            ran = self.check(namespace.given(REEVE_FLEET="file"))
            self.assertEqual((ran.returncode, "Not checked: whether the registry" in ran.stdout), (0, True), ran.stderr)
            ran = self.check(namespace.given(APPLY_STATUS="2"))
            self.assertEqual((ran.returncode, ran.stderr), (1, "the file's problems\nNothing was changed.\n"))

    def test_an_image_that_cannot_copy_is_refused(self) -> None:
        namespace = Namespace().given(REEVE_FLEET="image")
        state = {"terminated": {"exitCode": 128, "message": "sh: not found"}}
        namespace.pod = {"status": {"containerStatuses": [{"name": "copy", "state": state}]}}
        ran = self.check(namespace)
        self.assertEqual((ran.returncode, "fleet.image: sh: not found" in ran.stderr), (1, True), ran.stderr)


if __name__ == "__main__":
    unittest.main()
