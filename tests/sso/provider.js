// A real OpenID provider on loopback. It prints its issuer, and runs until its standard input closes.
// `POST /test` with a `Settings` object decides who signs in next, and what is wrong with the ID token.
// `GET /test/logout-token` returns a logout token for that person.
import { createHmac, createPrivateKey, generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";

import Provider from "oidc-provider";

import { dialects } from "./dialects.js";

/**
 * @typedef {object} Settings
 * @property {string} [subject] Who signs in. Without one, the person declines.
 * @property {string} [name]
 * @property {string[]} [groups]
 * @property {Record<string, unknown>} [claims] Claims to replace in the ID token, which is then signed again.
 * @property {"unpublished" | "forged" | "hmac"} [signer] Signs the ID token with something other than the current key.
 * @property {string} [like] Imitates one of the `dialects`, and issues refresh tokens that work once.
 * @property {string[]} [graph] The groups that Microsoft Graph lists. Without them it refuses.
 * @property {boolean} [disabled] The account is gone.
 * @property {boolean} [small] Lists the groups only at the userinfo endpoint.
 * @property {boolean} [online] Refuses the scope `offline_access` in the device flow, although it lists that scope.
 * @property {boolean} [rotate] Replaces the signing key.
 * @property {boolean} [down] Answers everything with 503.
 * @property {string[]} [redirects] Registers the client's redirect URIs. They stay registered.
 */

const SECRET = "a secret: with+odd/characters";
const DEVICE_GRANTS = ["urn:ietf:params:oauth:grant-type:device_code", "refresh_token"];
// Exporting a generated `KeyObject` can deadlock Node, if it collects the generator's job at that moment.
const newKey = () => {
  const { privateKey } = generateKeyPairSync("rsa", {
    modulusLength: 2048,
    publicKeyEncoding: { type: "spki", format: "pem" },
    privateKeyEncoding: { type: "pkcs8", format: "pem" },
  });
  return { id: randomUUID(), privateKey: createPrivateKey(privateKey) };
};
const encode = (/** @type {object} */ value) => Buffer.from(JSON.stringify(value)).toString("base64url");

/** @type {Settings} */
let settings = {};
let redirects = ["http://127.0.0.1/unset"];
let key = newKey();
const otherKey = newKey();

/** @param {object} original */
function signAltered(original) {
  const claims = { ...original, ...settings.claims };
  const { signer } = settings;
  const header = { alg: signer === "hmac" ? "HS256" : "RS256", kid: signer === "unpublished" ? otherKey.id : key.id };
  const signed = `${encode(header)}.${encode(claims)}`;
  const signature =
    signer === "hmac"
      ? createHmac("sha256", SECRET).update(signed).digest()
      : sign("sha256", Buffer.from(signed), (signer ? otherKey : key).privateKey);
  return `${signed}.${signature.toString("base64url")}`;
}

function newProvider() {
  const provider = new Provider(issuer, {
    clients: [
      {
        client_id: "reeve",
        client_secret: SECRET,
        grant_types: ["authorization_code", ...DEVICE_GRANTS],
        redirect_uris: redirects,
      },
      { client_id: "public", token_endpoint_auth_method: "none", grant_types: DEVICE_GRANTS, response_types: [] },
      { client_id: "device", client_secret: SECRET, grant_types: DEVICE_GRANTS, response_types: [] },
    ],
    jwks: { keys: [{ ...key.privateKey.export({ format: "jwk" }), kid: key.id }] },
    cookies: { keys: [SECRET] },
    claims: { openid: ["sub"], profile: ["preferred_username", "groups"], email: ["email"] },
    conformIdTokenClaims: settings.small === true,
    pkce: { required: () => true },
    features: { deviceFlow: { enabled: true }, devInteractions: { enabled: false } },
    issueRefreshToken: () => settings.like !== undefined,
    rotateRefreshToken: true,
    findAccount: (_, sub) => {
      const claims = () => ({ sub, preferred_username: settings.name ?? sub, groups: settings.groups });
      return settings.disabled ? undefined : { accountId: sub, claims };
    },
  });
  provider.use(async (ctx, next) => {
    await next();
    const body = /** @type {{id_token?: string, device_code?: string, interval?: number} | undefined} */ (ctx.body);
    if (body?.id_token && (settings.claims || settings.signer)) {
      body.id_token = signAltered(JSON.parse(Buffer.from(body.id_token.split(".")[1], "base64url").toString()));
    }
    if (body?.device_code) body.interval = 1;
    const route = ctx.oidc?.route;
    if (settings.online && route === "device_authorization" && String(ctx.oidc.body?.scope).includes("offline_access")) {
      Object.assign(ctx, { status: 400, body: { error: "invalid_scope" } });
    }
    if (!settings.like || !body || !["device_authorization", "token"].includes(route)) return;
    const refusal = dialects[settings.like]({ route, form: ctx.oidc.body ?? {}, hasHeader: ctx.get("authorization") !== "", body });
    if (refusal) Object.assign(ctx, { status: 400, body: { error: "invalid_request", error_description: refusal } });
  });
  return provider;
}

/** @type {(...args: Parameters<import("node:http").RequestListener>) => Promise<unknown>} */
async function handle(request, response) {
  if (request.url === "/test") {
    settings = /** @type {Settings} */ (await json(request));
    redirects = settings.redirects ?? redirects;
    if (settings.rotate) key = newKey();
    // Refresh tokens must outlast a change of the person.
    if (!settings.like) provider = newProvider();
    return response.end();
  }
  if (request.url === "/test/logout-token") {
    const events = { "http://schemas.openid.net/event/backchannel-logout": {} };
    const iat = Math.floor(Date.now() / 1000);
    return response.end(signAltered({ iss: issuer, aud: "reeve", sub: settings.subject, iat, exp: iat + 120, jti: randomUUID(), events }));
  }
  if (request.url === "/v1.0/me/getMemberGroups") {
    const token = await provider.AccessToken.find(request.headers.authorization?.slice("Bearer ".length) ?? "");
    if (token && settings.graph) return response.end(JSON.stringify({ value: settings.graph }));
    return response.writeHead(403).end(JSON.stringify({ error: { code: "Authorization_RequestDenied", message: "no consent" } }));
  }
  if (settings.down) return response.writeHead(503).end();
  if (!request.url?.startsWith("/interaction/")) return provider.callback()(request, response);
  const accountId = settings.subject;
  if (!accountId) return provider.interactionFinished(request, response, { error: "access_denied", error_description: "not assigned" });
  const { params } = await provider.interactionDetails(request, response);
  const grant = new provider.Grant({ accountId, clientId: String(params.client_id) });
  grant.addOIDCScope("openid profile email offline_access");
  const result = { login: { accountId }, consent: { grantId: await grant.save() } };
  return provider.interactionFinished(request, response, result);
}

const server = createServer((request, response) => {
  handle(request, response).catch((error) => response.writeHead(500).end(String(error)));
});
await once(server.listen(0, "127.0.0.1"), "listening");
const issuer = `http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (server.address()).port}`;
let provider = newProvider();
// The library's notices would mix with the one line that the test reads.
console.info = console.warn;
console.log(issuer);
process.stdin.resume().on("end", () => process.exit());
