"""Which tenant a request gets, through the ASGI middleware and the fake."""

import asyncio
import json
import os
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer
from unittest import mock

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from jwt.algorithms import ECAlgorithm

from reeve import ConfigError, NoTenant, Reeve, TokenOptions, Unavailable, current_tenant
from reeve.asgi import TenantMiddleware
from reeve.testing import FakeReeve, FakeTenant

TENANTS = [
    FakeTenant("a", ["a.example", "bệnh.example"], ["X-Tenant: a"], ["https://id.example|a"], {"beds": 40}),
    FakeTenant("b", ["b.example"], ["X-Tenant: b"], ["https://id.example|b"]),
    FakeTenant("suspended", ["suspended.example"], state="suspended"),
    FakeTenant("new", ["new.example"], state="provisioning"),
]
KEY, OTHER_KEY = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))


def jwks(key, key_id):
    return {"keys": [{**ECAlgorithm.to_jwk(key.public_key(), as_dict=True), "kid": key_id}]}


def options(**source):
    return TokenOptions(issuer="https://id.example", audience="ehr", claim="org.name", **source)


def bearer(tenants, key=KEY, key_id="1", algorithm="ES256", **claims):
    valid = {"iss": "https://id.example", "aud": "ehr", "exp": time.time() + 600, "org": {"name": tenants}}
    payload = {name: value for name, value in (valid | claims).items() if value is not None}
    return "authorization", "Bearer " + jwt.encode(payload, key, algorithm, {"kid": key_id})


def get(reeve, *headers, path="/", peer="192.0.2.1", **options):
    """The tenant's slug, or the status and reason of the refusal."""
    sent = []

    async def app(scope, receive, send):
        await send({"type": "result", "slug": current_tenant().slug})

    async def send(message):
        sent.append(message)

    encoded = [(name.encode(), value.encode()) for name, value in headers]
    scope = {"type": "http", "path": path, "headers": encoded, "client": (peer, 1)}
    asyncio.run(TenantMiddleware(app, reeve, exclude=["/health"], **options)(scope, None, send))
    return sent[0].get("slug") or f"{sent[0]['status']} {json.loads(sent[1]['body'])['reason']}"


class Routing(unittest.TestCase):
    def check(self, cases, **settings):
        with FakeReeve(TENANTS, **settings) as reeve:
            for *headers, expected in cases:
                with self.subTest(headers=headers):
                    self.assertEqual(get(reeve, *headers), expected)

    def test_by_host(self):
        hosts = {
            "a.example": "a",
            "B.Example.:8443": "b",
            "xn--bnh-mmz.example": "404 TENANT_NOT_FOUND",
            "Bệnh.example": "a",
            "suspended.example": "403 TENANT_SUSPENDED",
            "new.example": "503 TENANT_NOT_SERVING",
            "10.0.0.1:80": "421 HOST_IS_ADDRESS",
            "[::1]:80": "421 HOST_IS_ADDRESS",
            "a.example/x": "400 TENANT_UNREADABLE",
            "b.example@a.example": "400 TENANT_UNREADABLE",
            "a.example\n": "400 TENANT_UNREADABLE",
            "": "400 TENANT_UNREADABLE",
        }
        self.check([(("host", host), expected) for host, expected in hosts.items()])
        self.check(
            [
                ("400 TENANT_UNNAMED",),
                (("host", "a.example"), ("Host", "b.example"), "400 TENANT_UNREADABLE"),
                (("host", "a.example"), ("x-forwarded-host", "b.example"), ("x-tenant", "b"), "a"),
            ]
        )
        forwarded = [(("host", "10.0.0.1"), ("x-forwarded-host", "b.example"), "b")]
        self.check(forwarded, trusted_proxies=["192.0.2.0/24"])

    def test_host_and_header_must_agree(self):
        cases = [
            (("host", "api.example"), ("x-tenant", "b"), "b"),
            (("host", "a.example"), ("x-tenant", "a"), "a"),
            (("host", "a.example"), ("x-tenant", "b"), "403 TENANT_MISMATCH"),
            (("host", "a.example"), ("x-tenant", "unknown"), "403 TENANT_MISMATCH"),
            (("host", "api.example"), "400 TENANT_UNNAMED"),
        ]
        self.check(cases, domain=True, header="X-Tenant", shared_hosts=["api.example"])

    def test_a_header_cannot_override_a_token(self):
        cases = [
            (bearer("a"), "a"),
            (bearer("a"), ("x-tenant", "a"), "a"),
            (bearer("a"), ("x-tenant", "b"), "403 TENANT_MISMATCH"),
            (bearer("a"), ("x-tenant", "unknown"), "403 TENANT_MISMATCH"),
            (bearer("unknown"), ("x-tenant", "b"), "403 TENANT_MISMATCH"),
            (bearer("unknown"), "404 TENANT_NOT_FOUND"),
            (bearer(["a", "b"]), ("x-tenant", "b"), "b"),
            (bearer({"a": {}, "b": {}}), "401 TOKEN_INVALID"),
            (bearer([]), ("x-tenant", "b"), "401 TOKEN_INVALID"),
            (("x-tenant", "b"), "401 TOKEN_MISSING"),
            (bearer("a", exp=1), "401 TOKEN_EXPIRED"),
            (bearer("a", exp=None), "401 TOKEN_INVALID"),
            (bearer("a", aud="lab"), "401 TOKEN_INVALID"),
            (bearer("a", iss="https://id"), "401 TOKEN_INVALID"),
            (bearer("a", key=OTHER_KEY), "401 TOKEN_INVALID"),
            (bearer("a", key=None, algorithm="none"), "401 TOKEN_INVALID"),
            (bearer("a", key="k" * 32, algorithm="HS256"), "401 TOKEN_INVALID"),
            (("authorization", "Bearer é"), "401 TOKEN_INVALID"),
        ]
        self.check(cases, header="x-tenant", token=options(jwks=jwks(KEY, "1")))
        shared = [(bearer("b", key="k" * 32, algorithm="HS256"), "b"), (bearer("b"), "401 TOKEN_INVALID")]
        self.check(shared, token=options(secret="k" * 32, slug=True))

    def test_a_host_only_path_needs_no_token(self):
        with FakeReeve(TENANTS, token=options(secret="k" * 32, slug=True)) as reeve:
            for path, expected in {"/login": "a", "/auth/reset": "a", "/logins": "401 TOKEN_MISSING"}.items():
                self.assertEqual(
                    get(reeve, ("host", "a.example"), path=path, host_only=["/login", "/auth/*"]), expected
                )

    def test_a_resolver_replaces_the_host_or_must_agree_with_it(self):
        async def by_path(scope):
            return scope["path"][1:] or None

        cases = {"/b": "b", "/x": "404 TENANT_NOT_FOUND", "/B!": "400 TENANT_UNREADABLE", "/": "400 TENANT_UNNAMED"}
        with FakeReeve(TENANTS) as reeve:
            for path, expected in cases.items():
                self.assertEqual(get(reeve, ("host", "a.example"), path=path, resolver=by_path), expected)
            self.assertRaisesRegex(ConfigError, "must return a str", get, reeve, resolver=lambda _: 1)
        with FakeReeve(TENANTS, domain=True) as reeve:
            self.assertEqual(get(reeve, ("host", "a.example"), path="/b", resolver=by_path), "403 TENANT_MISMATCH")
        with FakeReeve(TENANTS, token=options(jwks=jwks(KEY, "1"))) as reeve:
            self.assertEqual(get(reeve, bearer("a"), path="/b", resolver=by_path), "403 TENANT_MISMATCH")

    def test_keys_are_fetched_again_for_an_unknown_key_id_but_not_each_time(self):
        served, fetches = [jwks(KEY, "1")], []

        class Keys(BaseHTTPRequestHandler):
            def do_GET(self):
                fetches.append(self.path)
                self.send_response_only(200)
                self.end_headers()
                self.wfile.write(json.dumps(served[-1]).encode())

        server = HTTPServer(("127.0.0.1", 0), Keys)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        with FakeReeve(TENANTS, token=options(jwks_url=f"http://127.0.0.1:{server.server_port}/")) as reeve:
            with mock.patch("reeve._token.FETCH_INTERVAL_MIN", 3600):
                self.assertEqual(get(reeve, bearer("a")), "a")
                served.append(jwks(OTHER_KEY, "2"))
                self.assertEqual(get(reeve, bearer("a", OTHER_KEY, "2")), "401 TOKEN_INVALID")
                self.assertEqual(len(fetches), 1)
            with mock.patch("reeve._token.FETCH_INTERVAL_MIN", 0):
                self.assertEqual(get(reeve, bearer("a", OTHER_KEY, "2")), "a")
                self.assertEqual(get(reeve, bearer("a")), "401 TOKEN_INVALID")

    def test_there_is_no_tenant_outside_a_context(self):
        with FakeReeve(TENANTS) as reeve:
            self.assertRaises(NoTenant, get, reeve, ("host", "a.example"), path="/health")
            with reeve.run_as("a") as tenant:
                self.assertEqual(tenant.settings["beds"], 40)
                self.assertRaises(NoTenant, get, reeve, ("host", "a.example"), path="/health")
                with reeve.run_as("b.example"):
                    self.assertEqual(current_tenant().slug, "b")
                self.assertEqual(current_tenant(), tenant)
                with ThreadPoolExecutor() as other_thread:
                    self.assertRaises(NoTenant, other_thread.submit(current_tenant).result)
            self.assertRaises(NoTenant, current_tenant)
            self.assertRaises(NoTenant, reeve.connection().__enter__)

    def test_a_job_runs_for_each_active_tenant_although_one_fails(self):
        async def slug(_):
            await asyncio.sleep(0)
            return current_tenant().slug

        with FakeReeve(TENANTS) as reeve:
            self.assertEqual(asyncio.run(reeve.afor_each_tenant(slug, concurrency=2)), {"a": "a", "b": "b"})
            seen = []
            with self.assertRaises(ExceptionGroup) as failed:
                reeve.for_each_tenant(lambda tenant: seen.append(tenant.slug) or 1 / (tenant.slug != "a"))
            self.assertEqual((seen, failed.exception.exceptions[0].__notes__), (["a", "b"], ["tenant a"]))

    def test_wrong_settings_say_what_to_do(self):
        cases = [
            ({}, "REEVE_NODES is not set"),
            ({"nodes": "a:b"}, "write HOST:PORT"),
            ({"nodes": "localhost:1, [::1]:1"}, "REEVE_IDENTITY is not set"),
            ({"nodes": "localhost:1", "identity": "/nonexistent"}, "set REEVE_JOIN_TOKEN"),
        ]
        for settings, message in cases:
            with mock.patch.dict(os.environ, clear=True), Reeve(**settings) as reeve:
                self.assertRaisesRegex(ConfigError, message, reeve.ready)
        self.assertRaisesRegex(ConfigError, "https", Reeve, token=options(jwks_url="http://id.example/keys"))

    def test_the_first_lookup_waits_for_the_clients_timeout(self):
        # The link opens without a connection, so the list of tenants never arrives.
        with (
            mock.patch("reeve._session.Session._registry", mock.AsyncMock()),
            mock.patch("reeve._session.CALL_TIMEOUT", 0.01),
            Reeve(nodes="localhost:1", identity="/nonexistent", timeout=0.3) as reeve,
        ):
            began = time.monotonic()
            self.assertRaisesRegex(Unavailable, "cannot list the tenants", reeve.run_as("a").__enter__)
            self.assertGreaterEqual(time.monotonic() - began, 0.3)
