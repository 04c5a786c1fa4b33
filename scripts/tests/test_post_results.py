"""Runs post_results.py against a webhook on the loopback address."""

import json
import os
import re
import subprocess
import tempfile
import threading
import unittest
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

SCRIPTS = Path(__file__).resolve().parent.parent
SECRET = "hooks/not-for-the-log"


class Webhook(HTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        # None closes the connection without a response.
        self.status: int | None = 200
        self.posts: list[tuple[str, str, dict[str, str]]] = []


class Handler(BaseHTTPRequestHandler):
    server: Webhook

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.posts.append((self.path, self.headers["Content-Type"], body))
        if self.server.status:
            self.send_response_only(self.server.status)
            self.send_header("Location", "/elsewhere")
            self.end_headers()


class PostResultsTest(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.webhook = self.enterContext(Webhook())
        threading.Thread(target=self.webhook.serve_forever, args=(0.01,)).start()
        self.addCleanup(self.webhook.shutdown)
        self.url = f"http://127.0.0.1:{self.webhook.server_port}/{SECRET}"

    def write(self, name: str, content: object) -> Path:
        path = self.folder / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(json.dumps(content))
        return path

    def write_shard(self, name: str, target: str, new: list[str]) -> None:
        report = {"target": target, "caught": 10, "timed_out": 1, "survived": len(new) + 2, "new": new}
        self.write(f"{name}/report.json", report)

    def run_script(self, kind: str, path: Path, url: str) -> subprocess.CompletedProcess[str]:
        command = [str(SCRIPTS / "testing/post_results.py"), kind, str(path), "--status=failure", "--run-url=RUN"]
        # No proxy variables, so that the request stays on the loopback address.
        env = {"PATH": os.environ["PATH"], "CHAT_WEBHOOK_URL": url}
        ran = subprocess.run(command, env=env, capture_output=True, encoding="utf-8", check=False)
        self.assertNotIn(SECRET, ran.stdout + ran.stderr)
        return ran

    def posted(self, kind: str, path: Path) -> str:
        ran = self.run_script(kind, path, self.url)
        self.assertEqual(ran.returncode, 0, ran.stderr)
        address, content_type, body = self.webhook.posts.pop()
        self.assertEqual((address, content_type, list(body)), (f"/{SECRET}", "application/json", ["text"]))
        return body["text"]

    def test_coverage_is_posted(self) -> None:
        totals = {"lines": {"percent": 91.234}, "functions": {"percent": 90}, "branches": {"percent": 82.5}}
        self.assertEqual(
            self.posted("coverage", self.write("summary.json", {"data": [{"totals": totals}]})),
            "Reeve nightly coverage: failure\n```\nlines: 91.23%\nfunctions: 90.00%\nbranches: 82.50%\n```\nRUN",
        )

    def test_the_posted_benchmark_rows_exist(self) -> None:
        sources = (SCRIPTS.parent / "crates/bench/src/bin/reeve-bench").glob("*.rs")
        names = [name for source in sources for name in re.findall(r'"(\w+)"', source.read_text(encoding="utf-8"))]
        rows: dict[str, object] = {name: {"ours": 3927.4, "ratio": 1.314, "unit": "1/s"} for name in names}
        rows["tenants_100k_bytes_per_tenant"] = {"ours": 3553, "ratio": None, "unit": "B"}
        text = self.posted("benchmark", self.write("summary.json", rows))
        self.assertIn("write_64_vs_etcd: 3,927 per second, 1.31 times etcd's\n", text)
        self.assertIn("tenants_100k_bytes_per_tenant: 3,553 B\n", text)

    def test_shards_are_added_up(self) -> None:
        self.write_shard("a", "domain", [])
        self.write_shard("b", "domain", ["a.rs: delete ! in f"])
        self.write_shard("c", "policy", [])
        text = self.posted("mutants", self.folder)
        self.assertIn("domain: 20 caught, 2 timed out, 5 survived, 1 of them new (completed shards: 2)\n", text)
        self.assertIn("policy: 10 caught", text)
        self.assertIn("new: a.rs: delete ! in f\n", text)

    def test_text_stays_text(self) -> None:
        self.write_shard("a", "domain", ['<!channel> @all\n``` a && "Chợ Rẫy" \\'])
        text = self.posted("mutants", self.folder)
        self.assertIn("new: &lt;!channel&gt; @\N{ZERO WIDTH SPACE}all ''' a &amp;&amp; \"Chợ Rẫy\" \\\n", text)
        self.assertEqual(text.count("```"), 2)

    def test_a_long_list_is_shortened(self) -> None:
        self.write_shard("a", "domain", ["&" * 5000] * 500)
        text = self.posted("mutants", self.folder)
        self.assertLess(len(text), 4000)
        self.assertRegex(text, r"… and \d+ more\n```\nRUN$")

    def test_missing_and_unreadable_results_are_posted(self) -> None:
        for kind in ("coverage", "mutants", "benchmark"):
            self.assertIn("left no results", self.posted(kind, self.folder / "missing"))
        self.assertIn("cannot be read", self.posted("coverage", self.write("summary.json", [])))

    def test_nothing_is_posted_without_a_url(self) -> None:
        ran = self.run_script("mutants", self.folder, "")
        self.assertEqual((ran.returncode, self.webhook.posts), (0, []))

    def test_a_failed_post_is_reported_without_the_url(self) -> None:
        for status, url, reason in (
            (500, self.url, "HTTP 500"),
            (302, self.url, "HTTP 302"),
            (None, self.url, "cannot be reached"),
            (200, f"{self.url} x", "cannot be reached"),
            (200, SECRET, "must begin with"),
        ):
            with self.subTest(status=status, reason=reason):
                self.webhook.status = status
                ran = self.run_script("mutants", self.folder, url)
                self.assertEqual(ran.returncode, 1)
                self.assertIn(reason, ran.stderr)
