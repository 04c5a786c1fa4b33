import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import { exportJWK, generateKeyPair, type JWTPayload, SignJWT, UnsecuredJWT } from "jose";
import { ConfigError, ReeveError, type SelectOptions, tenantSelector } from "../../dist/index.js";
import { FakeReeve } from "../../dist/testing.js";

const issuer = "https://id.example";
const named = (slug: string) => ({
  slug,
  domains: [`${slug}.example`],
  headers: [`x-tenant: ${slug}`],
  subjects: [`${issuer}|${slug}`],
});
const reeve = new FakeReeve({
  tenants: [
    named("a"),
    named("b"),
    { ...named("off"), state: "suspended" },
    { ...named("down"), state: "unavailable" },
  ],
});

const [pair, otherPair] = [await generateKeyPair("ES256"), await generateKeyPair("ES256")];
const jwks = { keys: [await exportJWK(pair.publicKey)] };
const token = { issuer, audience: "ehr", claim: "tid", jwks };
const valid = { iss: issuer, aud: "ehr", exp: Math.floor(Date.now() / 1000) + 3600 };

async function bearer(claims: JWTPayload, key = pair.privateKey, typ = "JWT"): Promise<string[]> {
  return [
    "Authorization",
    `Bearer ${await new SignJWT({ ...valid, ...claims }).setProtectedHeader({ alg: "ES256", typ }).sign(key)}`,
  ];
}

async function outcome(options: SelectOptions, rawHeaders: string[], url = "/"): Promise<string> {
  const select = tenantSelector(reeve, options);
  return select({ rawHeaders, url, socket: { remoteAddress: "::ffff:10.0.0.7" } }).then(
    ({ slug }) => slug,
    (error: unknown) => (error instanceof ReeveError ? `${error.status} ${error.reason}` : String(error)),
  );
}

const header = { header: "X-Tenant" };
const both = { domain: true, ...header, sharedHosts: ["api.example"] };
const all = { ...both, token };
const forwarded = ["Host", "a.example", "X-Forwarded-Host", "b.example"];
const hmac = await new SignJWT({ ...valid, tid: "a" }).setProtectedHeader({ alg: "HS256" }).sign(Buffer.alloc(32));
const cases: [string, SelectOptions, string[], string][] = [
  ["a host", {}, ["Host", "A.example.:8443"], "a"],
  ["an unknown host", {}, ["Host", "c.example"], "404 TENANT_NOT_FOUND"],
  ["a suspended tenant", {}, ["Host", "off.example"], "403 TENANT_SUSPENDED"],
  ["an unavailable tenant", {}, ["Host", "down.example"], "503 TENANT_NOT_SERVING"],
  ["no host", {}, [], "400 TENANT_UNNAMED"],
  ["two hosts", {}, ["Host", "a.example", "host", "a.example"], "400 TENANT_UNREADABLE"],
  ["a URL as the host", {}, ["Host", "https://a.example"], "400 TENANT_UNREADABLE"],
  ["an authority that differs", {}, [":authority", "b.example", "Host", "a.example"], "400 TENANT_UNREADABLE"],
  ["an address", {}, ["Host", "127.0.0.1:3000"], "421 HOST_IS_ADDRESS"],
  ["a header that is not configured", {}, ["Host", "a.example", "X-Tenant", "b"], "a"],
  ["a forwarded host without proxies", {}, forwarded, "a"],
  ["a forwarded host from another address", { trustedProxies: ["10.1.0.0/16"] }, forwarded, "a"],
  ["a forwarded host from a proxy", { trustedProxies: ["10.0.0.0/16"] }, forwarded, "b"],
  ["a header", header, ["Host", "a.example", "x-tenant", "b"], "b"],
  ["an empty header", both, ["Host", "a.example", "X-Tenant", ""], "400 TENANT_UNREADABLE"],
  ["a header on a shared host", both, ["Host", "api.example", "X-Tenant", "b"], "b"],
  ["a shared host alone", both, ["Host", "api.example"], "400 TENANT_UNNAMED"],
  ["a header against the host", both, ["Host", "a.example", "X-Tenant", "b"], "403 TENANT_MISMATCH"],
  ["a token", { token }, await bearer({ tid: "a" }), "a"],
  ["a token, a host and a header", all, ["Host", "a.example", "X-Tenant", "a", ...(await bearer({ tid: "a" }))], "a"],
  ["a header against the token", all, ["X-Tenant", "b", ...(await bearer({ tid: "a" }))], "403 TENANT_MISMATCH"],
  [
    "an unknown host beside a token",
    all,
    ["Host", "c.example", ...(await bearer({ tid: "a" }))],
    "403 TENANT_MISMATCH",
  ],
  ["a header without the token", all, ["X-Tenant", "a"], "401 TOKEN_MISSING"],
  ["another scheme", all, ["X-Tenant", "a", "Authorization", "Basic YQ=="], "401 TOKEN_MISSING"],
  ["a nested slug", { token: { ...token, claim: "org.name", slug: true } }, await bearer({ org: { name: "b" } }), "b"],
  ["several tenants, one selected", all, ["X-Tenant", "b", ...(await bearer({ tid: { a: {}, b: {} } }))], "b"],
  ["several tenants, none selected", all, await bearer({ tid: ["a", "b"] }), "401 TOKEN_INVALID"],
  [
    "several tenants, another selected",
    all,
    ["X-Tenant", "b", ...(await bearer({ tid: ["a", "off"] }))],
    "403 TENANT_MISMATCH",
  ],
  [
    "several tenants, own suspended",
    all,
    ["X-Tenant", "off", ...(await bearer({ tid: ["a", "off"] }))],
    "403 TENANT_SUSPENDED",
  ],
  [
    "several tenants, foreign suspended",
    all,
    ["X-Tenant", "off", ...(await bearer({ tid: ["a", "b"] }))],
    "403 TENANT_MISMATCH",
  ],
  ["a token without the claim", all, ["X-Tenant", "a", ...(await bearer({}))], "401 TOKEN_INVALID"],
  ["an expired token", all, await bearer({ tid: "a", exp: 1 }), "401 TOKEN_EXPIRED"],
  ["a token without expiry", all, await bearer({ tid: "a", exp: undefined }), "401 TOKEN_INVALID"],
  ["another audience", all, await bearer({ tid: "a", aud: "lab" }), "401 TOKEN_INVALID"],
  ["another issuer", all, await bearer({ tid: "a", iss: "https://other.example" }), "401 TOKEN_INVALID"],
  ["another key", all, await bearer({ tid: "a" }, otherPair.privateKey), "401 TOKEN_INVALID"],
  ["a logout token", all, await bearer({ tid: "a" }, pair.privateKey, "logout+jwt"), "401 TOKEN_INVALID"],
  [
    "an unsigned token",
    all,
    ["Authorization", `Bearer ${new UnsecuredJWT({ ...valid, tid: "a" }).encode()}`],
    "401 TOKEN_INVALID",
  ],
  ["a symmetric token", all, ["Authorization", `Bearer ${hmac}`], "401 TOKEN_INVALID"],
];

for (const [name, options, headers, expected] of cases) {
  test(`${name} gives ${expected}`, async () => assert.equal(await outcome(options, headers), expected));
}

test("a target that names another host is refused", async () => {
  assert.equal(await outcome({}, ["Host", "a.example"], "http://b.example/"), "400 TENANT_UNREADABLE");
});

test("keys are fetched from a URL, and a failure there is not the caller's fault", async (t) => {
  const server = createServer((request, response) => response.end(request.url === "/keys" ? JSON.stringify(jwks) : ""));
  t.after(() => server.close());
  await once(server.listen(0, "127.0.0.1"), "listening");
  const at = (path: string) => ({
    token: { ...token, jwks: undefined, jwksUrl: `http://127.0.0.1:${(server.address() as AddressInfo).port}${path}` },
  });
  assert.equal(await outcome(at("/keys"), await bearer({ tid: "a" })), "a");
  assert.equal(await outcome(at("/empty"), await bearer({ tid: "a" })), "503 KEYS_UNAVAILABLE");
});

test("options that would accept too much are refused", () => {
  const wrong: SelectOptions[] = [
    { domain: false },
    { header: "" },
    { trustedProxies: ["10.0.0.0/33"] },
    { token: { ...token, audience: "" } },
    { token: { ...token, jwks: undefined } },
    { token: { ...token, jwks: undefined, jwksUrl: "http://id.example/keys" } },
  ];
  for (const options of wrong)
    assert.throws(() => tenantSelector(reeve, options), ConfigError, JSON.stringify(options));
});
