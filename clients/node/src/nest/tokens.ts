// Binds the tokens of `@nestjs/jwt` and `passport-jwt` to the tenant at which the user signed in.
import type { Logger } from "../config";
import { tenantIfAny } from "../context";
import { ReeveError } from "../errors";
import { TENANT_CLAIM } from "../logins";
import { hasMethods, type Method, wrapMethod } from "../methods";
import type { Provided } from "./shared-state";

interface JwtService {
  options?: { publicKey?: unknown; privateKey?: unknown; issuer?: string; signOptions?: { issuer?: string } };
}

/** Why the current tenant does not accept this token. */
type Check = (token: unknown) => ReeveError | undefined;

interface Options {
  bindLogins?: boolean;
  token?: unknown;
  userTenant?: unknown;
}

/** By service; `null` where binding is off. The entry of a prototype is for `new JwtService()`. */
const checks = new WeakMap<object, Check | null>();

export function bindTokens(providers: Provided[], options: Options, logger: Logger): void {
  const named = (name: string) => providers.filter(({ names }) => names.includes(name)).map((one) => one.instance);
  const services = named("JwtService");
  const isCheckedElsewhere = Boolean(options.token ?? options.userTenant);
  const check = options.bindLogins === false ? null : checker(services, isCheckedElsewhere ? undefined : logger);
  for (const service of services) {
    checks.set(service, check);
    if (check) bindClass(service, check);
  }
  for (const strategy of named("JwtStrategy")) {
    // passport-jwt verifies without `JwtService`. Its extractor sees the token, whether in a header, cookie or URL.
    wrapMethod(strategy, "_jwtFromRequest", (extract, request: unknown) => {
      const token = extract(request);
      return check?.(token) ? null : token;
    });
  }
}

/** The signature is left to the application: the claims can only cause a refusal, and changing them breaks it. */
function checker(services: JwtService[], logger: Logger | undefined): Check {
  // An application's own class of the same name may leave our claim out.
  const stock = services.filter((service) => hasMethods(service, "signAsync", "verifyAsync"));
  // An identity provider's tokens never have our claim, and always name their issuer.
  const ownIssuers = stock.flatMap(({ options = {} }): unknown[] =>
    options.publicKey && !options.privateKey ? [] : [undefined, options.signOptions?.issuer ?? options.issuer],
  );
  let hasWarned = false;
  return (token) => {
    const tenant = tenantIfAny();
    const claims = tenant && claimsOf(token);
    if (!claims) return undefined;
    const owner = claims[TENANT_CLAIM];
    if (owner === undefined && ownIssuers.includes(claims.iss)) {
      return new ReeveError("TOKEN_INVALID", `the token has no claim ${TENANT_CLAIM}; sign in again`);
    }
    if (owner !== undefined && owner !== null) {
      const isOwn = [owner].flat().some((name) => name === tenant.id || name === tenant.slug);
      return isOwn ? undefined : new ReeveError("TENANT_MISMATCH", "the token is from another tenant");
    }
    if (!hasWarned) logger?.warn("a token names no tenant, so every tenant accepts it; set the option userTenant");
    hasWarned = true;
    return undefined;
  };
}

function claimsOf(token: unknown): Record<string, unknown> | undefined {
  if (typeof token !== "string") return undefined;
  try {
    const payload: unknown = JSON.parse(Buffer.from(token.split(".")[1] ?? "", "base64url").toString());
    return isClaims(payload) ? payload : undefined;
  } catch {
    return undefined;
  }
}

function isClaims(payload: unknown): payload is Record<string, unknown> {
  return typeof payload === "object" && payload !== null && !Buffer.isBuffer(payload);
}

/** Changes the class, because an application may make a second service by hand, such as for refresh tokens. */
function bindClass(service: object, check: Check): void {
  let prototype = Object.getPrototypeOf(service) as Record<string, Method | undefined>;
  // A test's replacement is a plain object, and a subclass calls its base.
  if (!prototype.sign) return;
  while ("sign" in (Object.getPrototypeOf(prototype) as object)) {
    prototype = Object.getPrototypeOf(prototype) as typeof prototype;
  }
  const isChanged = checks.has(prototype);
  checks.set(prototype, check);
  if (isChanged) return;
  for (const name of ["sign", "signAsync", "verify", "verifyAsync"]) {
    const original = prototype[name];
    if (!original) continue;
    prototype[name] = function (this: object, first, ...rest) {
      const own = checks.get(checks.has(this) ? this : prototype);
      if (name.startsWith("sign")) return original.call(this, own ? withClaim(first) : first, ...rest);
      const refusal = own?.(first);
      if (!refusal) return original.call(this, first, ...rest);
      if (name === "verify") throw refusal;
      return Promise.reject(refusal);
    };
  }
}

/** `null` tells a token that was signed without a tenant from one that was signed without this package. */
function withClaim(payload: unknown): unknown {
  return isClaims(payload) ? { [TENANT_CLAIM]: tenantIfAny()?.id ?? null, ...payload } : payload;
}
