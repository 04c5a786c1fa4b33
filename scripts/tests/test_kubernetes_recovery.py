"""Runs store.sh and kubernetes/recover.sh against a `reeve` that plays back answers and records its arguments."""

import json
import os
import subprocess
import tempfile
import unittest
from pathlib import Path
from typing import Any

SCRIPTS = Path(__file__).resolve().parents[2] / "deploy/container"
# The answer to a command is in the files NAME.out and NAME.exit.
REEVE = """#!/bin/bash
cd "$HOME"
[ "$1" != --quiet ] || shift
echo "$*" >>calls
case "$*" in
recover*--dry-run*) name=forecast ;;
recover*) name=recover && [ ! -e restores ] || { mkdir -p config/main && echo key >config/main/root.key && touch config/config.toml; } ;;
"backup store"*) name=$3 ;;
*) name=$1-$2 ;;
esac
[ ! -e "$name.out" ] || cat "$name.out"
echo "messages of $name" >&2
exit "$(cat "$name.exit" 2>/dev/null || echo 0)"
"""
PRELUDE = f"""set -uo pipefail
source {SCRIPTS}/common.sh
read_hosts
state=$HOME cluster=$HOME/cluster context=$HOME/config/config.toml HOSTNAME=reeve-admin-0
source {SCRIPTS}/store.sh
source {SCRIPTS}/kubernetes/recover.sh
root_key=$HOME/root.key store_files=$HOME
add_reason() {{ echo "$1: $2" >&2; return 1; }}
"""
TEMPORARY = "reeve-admin-0.reeve-admin.ns.svc"
NODE = "reeve-registry-0.reeve-registry.ns.svc"


def forecast(*groups: str, **changes: Any) -> dict[str, Any]:
    old = [{"name": name, "to": "", "postgres": 15} for name in groups]
    tenants = [{"from_group": groups[0]}]
    return {"cluster": "main", "region": "local", "old_groups": old, "tenants": tenants, **changes}


def status(leader: int, *nodes: tuple[int, str, str]) -> dict[str, Any]:
    listed = [{"id": number, "api_address": f"{host}:7400", "role": role} for number, host, role in nodes]
    return {"leader_id": leader, "nodes": listed}


class Recovery(unittest.TestCase):
    def setUp(self) -> None:
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name, text in [
            ("reeve", REEVE),
            ("reeve-registry", '#!/bin/sh\necho start >>"$HOME/calls"'),
            ("getent", "#!/bin/sh"),
            ("psql", "#!/bin/sh\necho 'psql (PostgreSQL) 15.8 (Debian 15.8-0+deb12u1)'"),
            ("root.key", "key"),
        ]:
            (self.home / name).write_text(text)
            (self.home / name).chmod(0o755)

    def answer(self, name: str, output: object = "", code: int = 0) -> None:
        (self.home / f"{name}.out").write_text(output if isinstance(output, str) else json.dumps(output))
        (self.home / f"{name}.exit").write_text(str(code))

    def call(self, script: str, error: str = "", **variables: str) -> str:
        """Runs a script in a new shell, as after a restart of the pod. Returns the commands that it ran."""
        (self.home / "calls").write_text("")
        env = {
            "PATH": f"{self.home}:{os.environ['PATH']}",
            "HOME": str(self.home),
            "TMPDIR": str(self.home),
            "REEVE_CLUSTER": "main",
            "REEVE_REGION": "local",
            "REEVE_NODES": NODE,
            "REEVE_MEMBERS": "a-r2-0.a-r2 a-r2-1.a-r2 b-r2-0.b-r2",
            "REEVE_STORE_URL": "s3://backups/",
            "REEVE_RECOVERY": "2",
            **variables,
        }
        command = ["bash", "-c", PRELUDE + script + "\ncode=$?; wait; exit $code"]
        ran = subprocess.run(command, env=env, capture_output=True, text=True, check=False, timeout=30)
        self.assertEqual(ran.returncode, 1 if error else 0, ran.stderr)
        self.assertIn(error, ran.stderr)
        self.printed = ran.stdout
        return (self.home / "calls").read_text()

    def test_a_new_fleet_needs_a_key_and_an_empty_store(self) -> None:
        self.assertIn("cluster init --dry-run", self.call("check_new_fleet", REEVE_RECOVERY="0"))
        self.call("check_new_fleet", "Set store.url", REEVE_STORE_URL="")
        self.answer("cluster-init", code=1)
        self.call("check_new_fleet", "messages of cluster-init", REEVE_RECOVERY="0")
        self.answer("cluster-init", code=4)
        self.call("check_new_fleet", "set recovery: 1.", REEVE_RECOVERY="0")
        self.answer("forecast", forecast("a-r9", "a-r10"), 4)
        self.call("check_new_fleet", "set recovery: 11.", REEVE_RECOVERY="0")
        (self.home / "root.key").unlink()
        self.call("check_new_fleet", "the root key is missing")

    def test_a_recovery_is_refused_unless_the_values_fit_the_lost_fleet(self) -> None:
        newer = [{"name": "a", "postgres": 17}, {"name": "b", "postgres": 17}]
        sets = json.dumps({"a-r2": {"ownImage": False}, "b-r2": {"ownImage": True}})
        for plan, error in [
            (forecast("a-r1"), ""),
            ("", "no fleet can be read"),
            (forecast("a", cluster="hospital"), "Set cluster: hospital and region: local"),
            (forecast("a", answering=["old:7400"]), "still answers at old:7400"),
            (forecast("other-r2"), "set recovery: 3"),
            (forecast("a", failed_checks=["newer rows"]), "messages of forecast"),
            (forecast("a", old_groups=newer), "Set groups.a.image"),
            (forecast("b", old_groups=newer), ""),
        ]:
            with self.subTest(plan):
                # A tenant that cannot be recovered fails the dry run too.
                self.answer("forecast", plan, 1)
                self.call("check_new_fleet", error, REEVE_SETS=sets)

    def test_the_store_is_added_again_only_when_its_keys_change(self) -> None:
        (self.home / "secret.key").write_text("first")
        self.answer("ls", {"stores": []})
        self.assertIn("add s3://backups/ --region local --secret-key-file", self.call("add_store"))
        known = {"name": "own", "region": "vn", "url": "s3://backups"}
        self.answer("ls", {"stores": [known]})
        self.assertNotIn("store add", self.call("add_store"))
        (self.home / "secret.key").write_text("second")
        for field, value in [("url", "s3://other"), ("read_only", True), ("copy", {"of": "vn"})]:
            self.answer("ls", {"stores": [{**known, field: value}]})
            self.assertNotIn("store add", self.call("add_store"))
        self.answer("ls", {"stores": [known]})
        self.answer("add", code=1)
        self.call("add_store", "failed: the store s3://backups/ cannot be used")
        self.answer("add")
        self.assertIn("--region vn --name own --secret-key-file", self.call("add_store"))
        self.assertIn("--name own --instance-role\n", self.call("add_store", REEVE_STORE_OPTIONS="--instance-role"))

    def test_a_recovery_continues_after_a_restart_at_each_step(self) -> None:
        self.assertEqual(self.call("reconcile_recovery && ! is_recovering && recovery_report"), "")
        self.answer("forecast", forecast("a-r1", "a", "renamed"))
        self.answer("recover", code=1)
        self.call("begin_recovery", "failed: the recovery has stopped")
        self.call("! is_recovering")

        (self.home / "restores").touch()
        self.answer("recover", code=7)
        calls = self.call("begin_recovery && is_recovering && wait")
        self.assertIn(f"--host {TEMPORARY} --into a-r1=a-r2,a=a-r2,renamed=b-r2,a-r2,b-r2\n", calls)
        self.assertEqual((self.home / "cluster/root.key").read_text(), "key\n")
        self.assertEqual(self.call("reconcile_recovery", "working: the recovery will continue"), "")
        (self.home / "recovery-exit").unlink()
        self.answer("recover", f"address  {TEMPORARY}\ncho-ray  not recovered\n", 1)
        self.call("reconcile_recovery", "working: recovering the fleet")
        self.call("! is_recovering && recovery_report")
        self.assertEqual(self.printed, "cho-ray  not recovered\n")

        # The pid file names a process that is not the node.
        machine = self.home / "cluster/recovery/machine"
        (machine / "node").mkdir(parents=True)
        (machine / "node/registry.toml").touch()
        (machine / "reeve-registry.pid").write_text(str(os.getpid()))
        self.answer("cluster-status", code=6)
        self.assertIn("start\n", self.call("reconcile_recovery", "has no leader"))
        self.answer("cluster-status", status(4, (4, TEMPORARY, "leader"), (5, NODE, "learner")))
        self.assertNotIn("remove-node", self.call("reconcile_recovery", "vote yet"))
        self.answer("cluster-status", status(4, (4, TEMPORARY, "leader"), (5, NODE, "follower")))
        self.answer("cluster-remove-node", code=6)
        calls = self.call("reconcile_recovery", "was not removed")
        self.assertRegex(calls, "context refresh.*\ncluster transfer-leader.*\ncluster remove-node 4 --confirm main/4")
        self.assertTrue(machine.exists())

        self.answer("cluster-status", status(5, (5, NODE, "leader")))
        lost = {"name": "a-r1", "region": "local", "databases": 1}
        new = {**lost, "name": "a-r2"}
        self.answer("group-ls", {"groups": [lost, new]})
        calls = self.call("reconcile_recovery", "reeve group recover a-r1 --to a-r2 --confirm a-r1")
        self.assertFalse(machine.exists() or "start\n" in calls or "remove-node" in calls)
        self.answer("group-ls", {"groups": [{**lost, "databases": 0}, new]})
        self.call("reconcile_recovery && recovery_report", REEVE_REVISION="1")
        self.assertIn("cho-ray", self.printed)
        self.assertEqual(self.call("reconcile_recovery && recovery_report", REEVE_REVISION="2") + self.printed, "")


if __name__ == "__main__":
    unittest.main()
