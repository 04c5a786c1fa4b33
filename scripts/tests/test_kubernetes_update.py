"""Tests the admin pod's choice of the next pod to replace, and runs its loop against stand-ins for its two APIs."""

import base64
import json
import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path
from typing import Any

SCRIPTS = Path(__file__).resolve().parents[2] / "deploy/container"
Json = dict[str, Any]


def pods(name: str, letters: str) -> list[Json]:
    """O is outdated and N new, in lower case if unready. P and Q are O and N that do not run. T stops; - is missing."""
    return [
        {
            "metadata": {
                "name": f"{name}-{ordinal}",
                "uid": f"uid-{name}-{ordinal}",
                "labels": {"controller-revision-hash": "new" if letter in "NnQ" else "old"},
                "deletionTimestamp": "now" if letter == "T" else None,
            },
            "spec": {"nodeName": f"node-{ordinal}"},
            "status": {
                "conditions": [{"type": "Ready", "status": str(letter in "ONT")}],
                "containerStatuses": [
                    {"state": {"waiting": {"reason": "ImagePullBackOff"}} if letter in "PQ" else {"running": {}}}
                ],
            },
        }
        for ordinal, letter in enumerate(letters)
        if letter != "-"
    ]


def stateful_set(name: str, replicas: int) -> Json:
    return {
        "metadata": {"name": name, "generation": 2},
        "spec": {"replicas": replicas},
        "status": {"observedGeneration": 2, "updateRevision": "new"},
    }


def cluster(roles: str) -> Json:
    """L leads, f follows, l is a learner, and x does not answer."""
    nodes = [
        {
            "id": ordinal + 1,
            "api_address": f"registry-{ordinal}.registry:7400",
            "role": {"L": "leader", "l": "learner"}.get(role, "follower"),
            **({"unreachable": "timed out"} if role == "x" else {"program_version": "0.4.0"}),
        }
        for ordinal, role in enumerate(roles)
    ]
    return {"cluster": "main", "cluster_version": 13, "leader_id": roles.find("L") + 1, "nodes": nodes}


def group(name: str, roles: str) -> Json:
    """P is the primary, and D one that is down. s is a standby, z one outside the quorum, and x one that is behind."""
    names = [f"{name}-{ordinal}" for ordinal in range(len(roles))]
    member = {"state": "ready", "postgres_version": "15.14", "last_seen_ms": 100}
    shown: Json = {
        "name": name,
        "region": "local",
        "fenced": False,
        "databases": 2,
        "primary": names[roles.replace("D", "P").index("P")],
        "members": [{"name": pod, "endpoints": [{"host": f"{pod}.{name}.ns.svc"}], **member} for pod in names],
    }
    if len(roles) > 1:
        shown["replication"] = {
            "phase": "electing" if "D" in roles else "steady",
            "durability": "strict",
            "synchronous_standbys": [pod for pod, role in zip(names, roles, strict=True) if role == "s"],
            "members": [
                {
                    "name": pod,
                    "role": {"P": "primary", "D": "stopped"}.get(role, "standby"),
                    "streaming": role in "szx",
                    "readable": role in "sz",
                    "in_quorum": role == "s",
                    "unhealthy": False,
                }
                for pod, role in zip(names, roles, strict=True)
            ],
        }
    return shown


def picture(registry: str = "NNN/Lff", **groups: str) -> Json:
    """Each set is PODS/ROLES. Without roles, the registry does not know it."""
    sets = {name: text.split("/") for name, text in {**groups, "registry": registry}.items()}
    return {
        "sets": [stateful_set(name, len(letters)) for name, (letters, _) in sets.items()],
        "pods": [pod for name, (letters, _) in sets.items() for pod in pods(name, letters)],
        "registry": "registry",
        "self": "admin-0",
        "cluster": cluster(sets["registry"][1]) if sets["registry"][1] else None,
        "groups": {name: group(name, sets[name][1]) for name in groups if sets[name][1]},
    }


def next_step(fleet: Json) -> str:
    command = ["jq", "-L", str(SCRIPTS / "kubernetes"), "-f", str(SCRIPTS / "kubernetes/next-pod.jq")]
    step = json.loads(subprocess.check_output(command, input=json.dumps(fleet), text=True))
    return " ".join([step["action"], step.get("pod", step.get("group", "")), *step.get("outdated", [])]).strip()


class NextPod(unittest.TestCase):
    def test_the_leader_goes_last_and_before_any_group(self) -> None:
        for registry, expected in [
            ("OOO/ffL", "evict registry-1"),
            ("OTO/ffL", "wait"),
            ("O-O/fxL", "wait"),
            ("OnO/ffL", "wait"),
            ("ONO/fxL", "wait"),
            ("ONO/flL", "wait"),
            ("NNO/ffL", "transfer-leader"),
            ("NNO/Lff", "evict registry-2"),
            ("NNn/Lfx", "wait"),
            ("NNN/Lff", "evict db-2"),
            ("oOO/xfL", "evict registry-0"),
            ("ooO/", "wait"),
            ("PPP/", "evict registry-0"),
            ("O/L", "evict registry-0"),
            ("o/", "evict registry-0"),
        ]:
            with self.subTest(registry):
                self.assertEqual(next_step(picture(registry, db="OOO/Pss")), expected)

    def test_a_member_goes_only_while_the_others_are_well_and_the_primary_after_one_switchover(self) -> None:
        for db, expected in [
            ("NNN/Pss", "done"),
            ("OOO/ssP", "evict db-1"),
            ("OOO/Pzs", "evict db-2"),
            ("OON/Psz", "evict db-1"),
            ("OON/Psx", "wait"),
            ("OOn/Pss", "wait"),
            ("OOQ/Psx", "wait"),
            ("ONN/Pss", "switchover db"),
            ("ONN/Pzz", "wait"),
            ("oNN/Pss", "wait"),
            ("ONN/sPs", "evict db-0"),
            ("OoO/Pxs", "evict db-1"),
            ("Ooo/Pxx", "wait"),
            ("oOO/Dss", "wait"),
            ("OOO/", "wait"),
            ("QPP/", "evict db-1"),
            ("O/P", "evict db-0"),
            ("Onn/P", "wait"),
            ("NNn/Psx", "wait"),
        ]:
            with self.subTest(db):
                self.assertEqual(next_step(picture(db=db)), expected)

    def test_what_holds_an_update_back(self) -> None:
        unseen, fenced, ending = (picture(db="OOO/Pss") for _ in range(3))
        unseen["sets"][1]["metadata"]["generation"] = 3
        fenced["groups"]["db"]["fenced"] = True
        ending["pods"] += pods("admin", "T")
        for name, fleet, expected in [
            ("unseen change", unseen, "wait"),
            ("fenced", fenced, "done"),
            ("this pod ends", ending, "wait"),
            ("paused", {**picture(db="ONO/Pss"), "paused": True}, "done  db-0 db-2"),
            ("recovering", {**picture("OOO/Lff", db="O/P"), "recovering": True}, "wait"),
            ("recovering with a bad image", {**picture(db="P/"), "recovering": True}, "evict db-0"),
            ("an earlier group is unwell", picture(a="NNn/Psx", b="OOO/Pss"), "wait"),
            ("a later group's pod stops", picture(a="OOO/Pss", b="NNT/Pss"), "wait"),
            ("the next group", picture(a="NNN/Pss", b="OOO/Pss"), "evict b-2"),
        ]:
            with self.subTest(name):
                self.assertEqual(next_step(fleet), expected)


# Each stand-in records its call, and answers with the file that is named after the call.
STAND_INS = {
    "reeve": """echo "reeve $*" >>calls
name="$1 $2"
case "$*" in *--dry-run*) name="$name dry" ;; "backup "*) name="$name $3" ;; esac
cat "answers/$name" 2>/dev/null
[ ! -e "answers/$name.exit" ] || { echo "error: refused" >&2; exit "$(cat "answers/$name.exit")"; }""",
    "curl": """for url; do [ "$last" != --request ] || method=$url; last=$url; done
name=${url##*/}
if [ "$method" != GET ]; then echo "$method ${url#*/ns/} $(tr -d ' \\n')" >>calls; printf 200
elif [ -e "answers/$name" ]; then cat "answers/$name"; printf 200
else printf '{"message": "forbidden"}403'; fi""",
    "sleep": 'echo >>rounds; [ "$(wc -l <rounds)" -lt "$ROUNDS" ] || { kill "$PPID"; exec /bin/sleep 0.1; }',
}
OTHER_SCRIPTS = {
    "store.sh": "root_key=key/root.key; add_store() { true; }; "
    "check_new_fleet() { echo 'the store has a fleet' >&2; false; }",
    "kubernetes/applications.sh": "reconcile_applications() { true; }",
    "kubernetes/recover.sh": 'is_recovering() { [ -n "${RECOVERING:-}" ]; }; '
    "reconcile_recovery() { ! is_recovering; }; recovery_report() { true; }",
}
JOB = {
    "metadata": {
        "name": "job",
        "labels": {"app.kubernetes.io/name": "reeve-apply"},
        "annotations": {"reeve/revision": "1"},
    },
    "status": {"phase": "Running"},
}
STORE = {"url": "s3://b", "region": "local", "current": True, "pitr_days": 7, "registry_backups": {"newest_time": "t"}}


class Loop(unittest.TestCase):
    def run_script(self, script: str, answers: Json, **env: str) -> subprocess.CompletedProcess[str]:
        """Runs a copy of the scripts whose absolute paths are below a temporary folder."""
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copytree(SCRIPTS, root / "lib")
        for path in (root / "lib").rglob("*.sh"):
            text = path.read_text().replace("/tmp/", f"{root}/").replace("fleet=/fleet", f"fleet={root}/fleet")
            for folder in ["/var/lib/reeve", "/etc/reeve", "/var/run/secrets/kubernetes.io/serviceaccount"]:
                text = text.replace(folder, str(root))
            path.write_text(text)
        files = {
            **dict.fromkeys(["calls", "token", "key/root.key", "cluster/root.key"], ""),
            **({} if "NEW" in env else {".config/reeve/config.toml": ""}),
            **{f"lib/{name}": text for name, text in OTHER_SCRIPTS.items()},
            **{f"bin/{name}": f"#!/bin/sh\n{text}\n" for name, text in STAND_INS.items()},
            **{f"answers/{name}": json.dumps(answer) for name, answer in answers.items() if answer is not None},
        }
        for name, text in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
            (root / name).chmod(0o700)
        env = {
            "PATH": f"{root}/bin:{os.environ['PATH']}",
            "HOME": str(root),
            "NAMESPACE": "ns",
            "REEVE_KUBERNETES_API": "https://127.0.0.1:1",
            "ROUNDS": "1",
            **env,
        }
        ran = subprocess.run(
            [root / "lib" / script], cwd=root, env=env, capture_output=True, text=True, timeout=60, check=False
        )
        self.calls = (root / "calls").read_text()
        self.assertNotRegex(ran.stderr, r"jq: |\.sh: line")
        return ran

    def admin(self, db: str = "NNN/Pss", answers: Json | None = None, **env: str) -> Json:
        """Runs the loop, and returns the last status that the Job got."""
        fleet = picture("N/L", db=db)
        usual = {
            "db": fleet["sets"][0],
            "registry": fleet["sets"][1],
            "pods": {"items": [*fleet["pods"], JOB]},
            "registry-invitations": {"data": {"root.key": "a2V5"}},
            "reeve-apply-invitations": {"data": {"ended": "", "ended.status": ""}},
            "reeve-state": {},
            "cluster status": fleet["cluster"],
            "cluster join-token": "token",
            "group ls": {"groups": [{**shown, "replication": None} for shown in fleet["groups"].values()]},
            "group get": fleet["groups"].get("db"),
            "backup store ls": {"stores": [STORE]},
            "backup base ls": {"archives": [{"group": "db", "base_backups": [{}]}]},
            "version -o": {"version": "0.5.0"},
        }
        self.run_script(
            "admin.sh",
            {**usual, **(answers or {})},
            REEVE_CLUSTER="main",
            REEVE_REGION="local",
            REEVE_ALLOW="10.0.0.0/8",
            REEVE_NODES="registry-0.registry",
            REEVE_MEMBERS=" ".join(f"db-{ordinal}.db" for ordinal in range(db.index("/"))),
            **{"REEVE_REVISION": "1", **env},
        )
        answer = self.written("secrets/reeve-apply-invitations")
        status: Json = json.loads(base64.b64decode(answer["job.status"])) if "job.status" in answer else {}
        self.assertEqual("job" in answer, status.get("state") == "done", "only a finished Job gets a token")
        return status

    def written(self, path: str) -> Json:
        prefix = f"PATCH {path} "
        patches = [json.loads(call.removeprefix(prefix)) for call in self.calls.splitlines() if call.startswith(prefix)]
        return {key: value for patch in patches for key, value in patch["data"].items()}

    def test_a_complete_fleet_is_reported_and_gets_the_zones_that_can_be_read(self) -> None:
        labels = {"node-0": "US_Ashburn.1", "node-1": "0"}
        nodes = {node: {"metadata": {"labels": {"topology.kubernetes.io/zone": zone}}} for node, zone in labels.items()}
        self.assertEqual(self.admin(answers=nodes), {"state": "done", "message": "the fleet is ready"})
        self.assertEqual(self.calls.count("set-member"), 1)
        self.assertIn("group set-member db db-0 --zone us-ashburn-1 ", self.calls)
        self.assertIsNone(self.written("secrets/reeve-apply-invitations")["ended"])
        db = {"members": ["db-0", "db-1", "db-2"], "databases": 2, "fenced": False, "healthy": True, "postgres": 15}
        fleet = {
            "cluster": "main",
            "region": "local",
            "release": "0.5.0",
            "nodes": 1,
            "stores": ["s3://b"],
            "registry_stores": ["s3://b"],
        }
        state = json.loads(self.written("configmaps/reeve-state")["state.json"])
        self.assertEqual(state, {"format": 1, **fleet, "groups": {"db": db}})

    def test_the_job_learns_what_is_missing(self) -> None:
        store = {**STORE, "registry_backups": {"newest_time": "", "error": "denied"}}
        no_backups = {"backup store ls": {"stores": [store]}, "backup base ls": {"archives": []}}
        pool = '[{"name": "app", "serviceAccount": ""}]'
        cases: list[tuple[str, Json, dict[str, str], str, str]] = [
            ("NNQ/Psx", {}, {}, "working", "db-2: ImagePullBackOff"),
            ("N/P", {}, {"REEVE_REVISION": "2"}, "", ""),
            ("N/P", {"cluster status": None, "cluster status.exit": 6}, {}, "working", "have a leader"),
            ("N/P", no_backups, {}, "working", "s3://b: denied\nwaiting for the first base backup of db"),
            ("N/P", {}, {"REEVE_APPLICATIONS": pool}, "working", "reeve-pool-app"),
            ("N/P", {"key check.exit": 10}, {"ROUNDS": "2"}, "failed", "error: refused"),
            ("ONN/Pss", {}, {"REEVE_UPDATES_PAUSED": "true"}, "done", "outdated: db-0"),
            ("NNN/", {"registry-invitations": {}}, {"NEW": "", "ROUNDS": "2"}, "failed", "the store has a fleet"),
        ]
        for db, answers, env, state, message in cases:
            with self.subTest(db=db, answers=answers, env=env):
                status = self.admin(db, answers, **env)
                self.assertEqual(status.get("state", ""), state, status)
                self.assertIn(message, status.get("message", ""))
                self.assertNotRegex(self.calls, "cluster init|eviction|switchover")

    def test_an_eviction_names_the_pod_that_was_seen(self) -> None:
        self.assertEqual(self.admin("OOO/Pss"), {"state": "working", "message": "replacing db-2"})
        self.assertRegex(self.calls, r'POST pods/db-2/eviction .*"preconditions":\{"uid":"uid-db-2"\}')

    def test_a_switchover_discards_no_rows_unasked_and_is_not_repeated_at_once(self) -> None:
        loss = {"review": {"consequences": [{"kind": "unlogged_rows", "accepted": False, "description": "rows"}]}}
        cases: list[tuple[Json, str, int]] = [
            ({"group switchover dry": loss}, "--discard-unlogged-rows", 0),
            ({"group switchover dry": {}, "group switchover.exit": 8}, "after ten minutes", 1),
        ]
        for answers, message, switchovers in cases:
            with self.subTest(message):
                status = self.admin("ONN/Pss", answers, ROUNDS="2")
                self.assertEqual(status["state"], "failed")
                self.assertIn(message, status["message"])
                self.assertEqual(self.calls.count("outdated --timeout 2m"), switchovers)

    def test_standbys_are_invited_after_the_lease_is_set(self) -> None:
        cases: list[tuple[int, Json, dict[str, str], int, int]] = [
            (3000, {}, {}, 1, 1),
            (1000, {}, {}, 0, 1),
            (3000, {"group lease.exit": 6}, {}, 1, 0),
            (3000, {}, {"RECOVERING": "yes"}, 0, 0),
        ]
        for lease, answers, env, changes, invitations in cases:
            with self.subTest(lease=lease, answers=answers, env=env):
                self.admin("Nn/P", {"group get": {"replication": {"lease_ms": lease}}, **answers}, **env)
                self.assertEqual(self.calls.count("lease db 15s --no-wait --timeout 10s\n"), changes)
                self.assertEqual(self.calls.count("host invite agent"), invitations)
                self.assertEqual(self.calls.count("reeve/invited"), invitations)

    def test_a_member_is_removed_only_when_its_pod_is_gone_for_good(self) -> None:
        cases: list[tuple[str, Json, bool]] = [
            ("NN/Pss", {}, True),
            ("NN/Pss", {"db": stateful_set("db", 3)}, False),
            ("NN/Pss", {"pods": {"items": pods("db", "NNT")}}, False),
        ]
        for db, answers, is_removed in cases:
            with self.subTest(db=db, answers=list(answers)):
                self.admin(db, answers)
                self.assertEqual("remove-member db db-2 --confirm db-2" in self.calls, is_removed)

    def test_the_job_applies_only_after_done_and_only_with_a_file(self) -> None:
        for state, fleet, code, applies in [
            ("done", "file", 0, True),
            ("done", "", 0, False),
            ("done", "image", 143, False),
            ("failed", "file", 1, False),
            ("working", "file", 143, False),
        ]:
            with self.subTest(state=state, fleet=fleet):
                status = base64.b64encode(json.dumps({"state": state, "message": "the reason"}).encode()).decode()
                answers = {"reeve-apply-invitations": {"data": {"job.status": status, "job": "dG9rZW4="}}}
                ran = self.run_script(
                    "kubernetes/apply.sh", answers, HOSTNAME="job", REEVE_FLEET=fleet, REEVE_NODES="n"
                )
                self.assertEqual((ran.returncode, "reeve apply" in self.calls), (code, applies), ran.stderr)
                self.assertIn("the reason", ran.stderr)


if __name__ == "__main__":
    unittest.main()
