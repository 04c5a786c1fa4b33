"""Runs deploy/kubernetes/update.sh against a kubectl that plays back states of the pods and records evictions."""

import json
import os
import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPT = Path(__file__).resolve().parents[2] / "deploy/kubernetes/update.sh"
KUBECTL = """#!/bin/sh
cd "$(dirname "$0")"
case "$*" in
*"get statefulset"*) cat set.json ;;
*"get pods"*) [ -s states ] && head -1 states && sed -i 1d states ;;
*eviction*) jq -r .metadata.name >>evicted ;;
*) exit 1 ;;
esac
"""
SET = {
    "metadata": {"name": "db", "generation": 2},
    "spec": {"replicas": 3},
    "status": {"observedGeneration": 2, "updateRevision": "new"},
}


def pods(state: str) -> str:
    """A letter for each pod: O is outdated and N new, in lower case if unready; T is terminating, and - missing."""
    items = [
        {
            "metadata": {
                "name": f"db-{ordinal}",
                "labels": {"controller-revision-hash": "new" if letter in "Nn" else "old"},
                "deletionTimestamp": "now" if letter == "T" else None,
            },
            "status": {"conditions": [{"type": "Ready", "status": str(letter.isupper())}]},
        }
        for ordinal, letter in enumerate(state)
        if letter != "-"
    ]
    return json.dumps({"items": items})


class Update(unittest.TestCase):
    def test_a_pod_is_replaced_only_while_all_others_are_ready(self) -> None:
        for states, evicted, is_done in [
            ("NNN", "", True),
            ("OOO OOT OO- OOn OON OON OnN ONN ONN nNN NNN", "db-2 db-1 db-0", True),
            ("oOO nOO nOO", "db-0", False),
            ("-OO TOO nOO ooO", "", False),
            ("OOn OON nON", "", False),
        ]:
            with self.subTest(states), tempfile.TemporaryDirectory() as name:
                folder = Path(name)
                (folder / "kubectl").write_text(KUBECTL)
                (folder / "kubectl").chmod(0o755)
                (folder / "set.json").write_text(json.dumps(SET))
                (folder / "states").write_text("".join(pods(state) + "\n" for state in states.split()))
                (folder / "evicted").touch()
                env = {**os.environ, "PATH": f"{name}:{os.environ['PATH']}", "SETTLE_SECONDS": "0", "POLL_SECONDS": "0"}
                ran = subprocess.run([SCRIPT, "reeve", "db"], env=env, capture_output=True, text=True, check=False)
                self.assertEqual((folder / "evicted").read_text().split(), evicted.split(), ran.stdout)
                self.assertEqual(ran.returncode == 0, is_done, ran.stdout + ran.stderr)


if __name__ == "__main__":
    unittest.main()
