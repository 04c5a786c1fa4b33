#!/usr/bin/env python3
"""Posts the results of a nightly job to the Slack or Mattermost incoming webhook in CHAT_WEBHOOK_URL.

Without that variable it only prints the message. Exit 1: the webhook did not accept the message.
"""

import argparse
import html
import http.client
import json
import os
import sys
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path

TIMEOUT_S = 30
# Slack and Mattermost may split a message of over 4,000 characters, which would end the code block early.
DETAILS_MAX = 3000
LINE_MAX = 300
BENCHMARK_ROWS = (
    "resolve_linearizable_vs_etcd",
    "write_1_latency_vs_etcd",
    "write_64_vs_etcd",
    "watch_1000_p99_ms",
    "leader_kill_gap_p50_s",
    "tenants_100k_bytes_per_tenant",
)


def coverage(summary: Path) -> list[str]:
    totals = json.loads(summary.read_bytes())["data"][0]["totals"]
    return [f"{kind}: {totals[kind]['percent']:.2f}%" for kind in ("lines", "functions", "branches")]


def benchmark(summary: Path) -> list[str]:
    rows = json.loads(summary.read_bytes())
    lines = []
    for name in BENCHMARK_ROWS:
        row = rows[name]
        ratio = "" if row["ratio"] is None else f", {row['ratio']:.2f} times etcd's"
        unit = "per second" if row["unit"] == "1/s" else row["unit"]
        lines.append(f"{name}: {row['ours']:,.{0 if row['ours'] >= 100 else 2}f} {unit}{ratio}")
    return lines


def mutants(folder: Path) -> list[str]:
    reports = [json.loads(path.read_bytes()) for path in sorted(folder.rglob("report.json"))]
    if not reports:
        raise FileNotFoundError(folder)
    lines = []
    for target in sorted({report["target"] for report in reports}):
        shards = [report for report in reports if report["target"] == target]
        caught, timed_out, survived = (
            sum(shard[key] for shard in shards) for key in ("caught", "timed_out", "survived")
        )
        new = sum(len(shard["new"]) for shard in shards)
        lines.append(
            f"{target}: {caught} caught, {timed_out} timed out, {survived} survived, {new} of them new "
            f"(completed shards: {len(shards)})"
        )
    return lines + [f"new: {name}" for report in reports for name in report["new"]]


READERS: dict[str, Callable[[Path], list[str]]] = {"coverage": coverage, "mutants": mutants, "benchmark": benchmark}


def details(kind: str, path: Path) -> list[str]:
    """A job that failed may have left no results, and that is worth a message too."""
    try:
        return READERS[kind](path)
    except FileNotFoundError:
        return ["The job left no results."]
    except (OSError, ValueError, LookupError, TypeError) as error:
        return [f"The results cannot be read: {error!r}"]


def as_text(text: str) -> str:
    """Keeps text from becoming a link or a mention, or from ending the code block around it."""
    return html.escape(" ".join(text.split()), quote=False).replace("`", "'").replace("@", "@\N{ZERO WIDTH SPACE}")


def message(kind: str, status: str, run_url: str, lines: list[str]) -> str:
    block = ""
    for index, line in enumerate(lines):
        shown = as_text(line if len(line) <= LINE_MAX else f"{line[:LINE_MAX]}…")
        if len(block) + len(shown) > DETAILS_MAX:
            block += f"… and {len(lines) - index} more\n"
            break
        block += f"{shown}\n"
    return f"Reeve nightly {kind}: {as_text(status)}\n```\n{block}```\n{as_text(run_url)}".rstrip()


def post(url: str, text: str) -> str | None:
    """Returns why the post failed. The reason never contains the URL, which is a secret."""
    if not url.startswith(("https://", "http://")):
        return "CHAT_WEBHOOK_URL must begin with https:// or http://"
    # No redirect handler: it would repeat the POST as a GET without the message, and report success.
    opener = urllib.request.OpenerDirector()
    for handler in (urllib.request.ProxyHandler(), urllib.request.HTTPHandler(), urllib.request.HTTPSHandler()):
        opener.add_handler(handler)
    try:
        request = urllib.request.Request(url, json.dumps({"text": text}).encode(), {"Content-Type": "application/json"})
        with opener.open(request, timeout=TIMEOUT_S) as response:
            return None if 200 <= response.status < 300 else f"the webhook answered with HTTP {response.status}"
    except (OSError, ValueError, http.client.HTTPException) as error:
        cause = error.reason if isinstance(error, urllib.error.URLError) else error
        return f"the webhook cannot be reached ({type(cause).__name__})"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=READERS)
    parser.add_argument("path", type=Path, help="summary.json; for mutants, a folder with the shards' reports")
    parser.add_argument("--status", required=True, help="how the job ended, such as success or failure")
    parser.add_argument("--run-url", default="", help="the page of the run")
    args = parser.parse_args()
    text = message(args.kind, args.status, args.run_url, details(args.kind, args.path))
    print(text)
    url = os.environ.get("CHAT_WEBHOOK_URL", "").strip()
    if not url:
        print("post_results: not posted, because CHAT_WEBHOOK_URL is not set", file=sys.stderr)
    elif reason := post(url, text):
        print(f"post_results: {reason}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
