// Verifies a bearer token, and reads the tenants that it names.
import {
  createLocalJWKSet,
  createRemoteJWKSet,
  errors,
  type JSONWebKeySet,
  jwtVerify,
  type JWTVerifyGetKey,
} from "jose";
import { type Key, keyOf } from "./claims";
import { ConfigError, messageOf, ReeveError } from "./errors";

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

const LENGTH_MAX = 64 * 1024;
const LEEWAY_S = 30;
/** No symmetric algorithm: a service that can verify with such a key can also sign with it. */
const ALGORITHMS = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"];
const ACCESS_TOKEN_TYPE = /^(application\/)?(at\+)?jwt$/i;

export function tokenVerifier(options: TokenOptions): (token: string) => Promise<Key[]> {
  const { issuer, audience, claim } = options;
  // jose would skip the check of a missing issuer or audience.
  if (!issuer || !audience || !claim) throw new ConfigError("token needs issuer, audience and claim");
  const keys = keysOf(options);
  const checks = { issuer, audience, algorithms: ALGORITHMS, clockTolerance: LEEWAY_S, requiredClaims: ["exp"] };
  return async (token) => {
    try {
      if (token.length > LENGTH_MAX) throw new Error("it is too long");
      const { payload, protectedHeader } = await jwtVerify(token, keys, checks);
      if (!ACCESS_TOKEN_TYPE.test(protectedHeader.typ ?? "jwt")) throw new Error("it is not an access token");
      const names = new Set(namesIn(payload[claim] ?? claim.split(".").reduce(child, payload)));
      if (names.size === 0) throw new Error(`its claim ${claim} names no tenant`);
      return [...names].map((name) => keyOf(options.slug ? { slug: name } : { subject: `${issuer}|${name}` }));
    } catch (error) {
      if (error instanceof ReeveError && error.reason === "KEYS_UNAVAILABLE") throw error;
      const reason = error instanceof errors.JWTExpired ? "TOKEN_EXPIRED" : "TOKEN_INVALID";
      throw new ReeveError(reason, `the token is not valid: ${messageOf(error)}`);
    }
  };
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
