// Verifies a bearer token, and reads the tenants that it names.
import { createSecretKey } from "node:crypto";
import {
  createLocalJWKSet,
  createRemoteJWKSet,
  errors,
  type JSONWebKeySet,
  jwtVerify,
  type JWTVerifyGetKey,
  type JWTVerifyOptions,
} from "jose";
import { type Key, keyOf } from "./claims";
import { ConfigError, messageOf, ReeveError } from "./errors";
import { TENANT_CLAIM } from "./logins";

export interface TokenOptions {
  /** The required `iss`. */
  issuer: string;
  /** What `aud` must contain. Use this service's name, never a client id, or ID tokens would be accepted. */
  audience: string;
  /** The claim that names the tenant, such as `tid` or `organization.id`. */
  claim: string;
  /** The claim holds the tenant's slug. Otherwise the tenant needs the subject `issuer|value`. */
  slug?: boolean;
  /** The issuer's public keys. */
  jwks?: { keys: object[] };
  /** Where to fetch them instead. */
  jwksUrl?: string;
}

/** For tokens that the application signs itself. */
export interface SecretTokenOptions {
  /** The HS256 key, of at least 32 bytes. */
  secret: string;
  /** The claim that holds the tenant's id or slug. Default `reeve_tenant`, which NestJS's `JwtService` adds. */
  claim?: string;
  /** The required `iss`, if any. */
  issuer?: string;
  /** What `aud` must contain, if anything. */
  audience?: string;
}

interface Rules {
  keys: JWTVerifyGetKey;
  checks: JWTVerifyOptions;
  claim: string;
  toKey: (name: string) => Key;
}

const SECRET_BYTES_MIN = 32;
const LENGTH_MAX = 64 * 1024;
const LEEWAY_S = 30;
/** No symmetric algorithm: a public key must never be taken for a secret. */
const ALGORITHMS = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"];
const ACCESS_TOKEN_TYPE = /^(application\/)?(at\+)?jwt$/i;

export function tokenVerifier(options: TokenOptions | SecretTokenOptions): (token: string) => Promise<Key[]> {
  const { keys, claim, toKey, ...rules } = "secret" in options ? secretRules(options) : issuerRules(options);
  const checks = { ...rules.checks, clockTolerance: LEEWAY_S, requiredClaims: ["exp"] };
  return async (token) => {
    try {
      if (token.length > LENGTH_MAX) throw new Error("it is too long");
      const { payload, protectedHeader } = await jwtVerify(token, keys, checks);
      if (!ACCESS_TOKEN_TYPE.test(protectedHeader.typ ?? "jwt")) throw new Error("it is not an access token");
      const names = new Set(namesIn(payload[claim] ?? claim.split(".").reduce(child, payload)));
      if (names.size === 0) throw new Error(`its claim ${claim} names no tenant`);
      return [...names].map(toKey);
    } catch (error) {
      if (error instanceof ReeveError && error.reason === "KEYS_UNAVAILABLE") throw error;
      const reason = error instanceof errors.JWTExpired ? "TOKEN_EXPIRED" : "TOKEN_INVALID";
      throw new ReeveError(reason, `the token is not valid: ${messageOf(error)}`);
    }
  };
}

function issuerRules(options: TokenOptions): Rules {
  const { issuer, audience, claim } = options;
  // jose would skip the check of a missing issuer or audience.
  if (!issuer || !audience || !claim) throw new ConfigError("token needs issuer, audience and claim");
  const toKey = (name: string) => keyOf(options.slug ? { slug: name } : { subject: `${issuer}|${name}` });
  return { keys: keysOf(options), checks: { issuer, audience, algorithms: ALGORITHMS }, claim, toKey };
}

function secretRules(options: SecretTokenOptions): Rules {
  const { secret, claim = TENANT_CLAIM, issuer, audience } = options;
  if ("jwks" in options || "jwksUrl" in options) throw new ConfigError("token takes a secret or public keys, not both");
  if (typeof (secret as unknown) !== "string" || Buffer.byteLength(secret) < SECRET_BYTES_MIN) {
    throw new ConfigError(`token.secret needs at least ${SECRET_BYTES_MIN} bytes; make one with: openssl rand -hex 32`);
  }
  const key = createSecretKey(Buffer.from(secret));
  const checks = { algorithms: ["HS256"], ...(issuer && { issuer }), ...(audience && { audience }) };
  return { keys: () => key, checks, claim, toKey: keyOf };
}

function keysOf({ jwks, jwksUrl }: TokenOptions): JWTVerifyGetKey {
  if (jwks && !jwksUrl) return createLocalJWKSet(jwks as JSONWebKeySet);
  if (jwks || !jwksUrl) throw new ConfigError("token needs either jwks or jwksUrl");
  if (!/^(https:\/\/|http:\/\/(localhost|127\.0\.0\.1)(:\d+)?\/)/.test(jwksUrl) || !URL.canParse(jwksUrl)) {
    throw new ConfigError(`jwksUrl must be an https URL, or one on this machine: ${jwksUrl}`);
  }
  const remote = createRemoteJWKSet(new URL(jwksUrl));
  return (header, token) =>
    remote(header, token).catch((error: unknown) => {
      if (error instanceof errors.JWKSNoMatchingKey || error instanceof errors.JWKSMultipleMatchingKeys) throw error;
      throw new ReeveError("KEYS_UNAVAILABLE", `${jwksUrl} cannot be read: ${messageOf(error)}`, error);
    });
}

function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

function child(value: unknown, name: string): unknown {
  return isObject(value) ? value[name] : undefined;
}

function namesIn(value: unknown): string[] {
  if (typeof value === "string") return [value];
  if (Array.isArray(value)) return value.flatMap(namesIn);
  // Keycloak's `{"acme": {"id": "…"}}`. The keys of `{"id": "…", "name": "…"}` are not tenants.
  return isObject(value) && Object.values(value).every(isObject) ? Object.keys(value) : [];
}
