// Keeps a JWT that names another tenant away from the application, whichever library would verify it.
import { ReeveError } from "./errors";
import { claimsIn, isForOtherTenant } from "./logins";
import type { Tenant } from "./tenant";

type Values = Record<string, unknown>;

/** Node's request, or Fastify's, which has Node's in `raw`. */
interface Holder {
  raw?: Holder;
  rawHeaders?: string[];
  headers?: Values;
  cookies?: Values | null;
  signedCookies?: Values | null;
}

/** Such as `Authorization` and `X-Access-Token`. Not `Referer`, which may hold the link that a user followed. */
const TOKEN_HEADER = /auth|token|jwt/i;
const PAYLOAD = /(?<=\.)eyJ[\w-]+(?=\.)/g;

/** `verified` is a header that the caller has already checked against the tenant. */
export function refuseOtherTokens({ rawHeaders = [] }: Holder, tenant: Tenant, verified?: string): void {
  for (let at = 0; at < rawHeaders.length; at += 2) {
    const name = rawHeaders[at] ?? "";
    if (TOKEN_HEADER.test(name) && name.toLowerCase() !== verified && hasOtherToken(rawHeaders[at + 1], tenant)) {
      throw new ReeveError("TOKEN_INVALID", `the token in the header ${name} is from another tenant`);
    }
  }
}

/** A browser sends a parent domain's cookie to every tenant. Refusing it would keep the user from signing in. */
export function removeOtherTokens(request: Holder, tenant: Tenant, from: "cookies" | "cookies and headers"): void {
  const isOwn = (value: unknown) => !hasOtherToken(value, tenant);
  const clean = (name: string, value: string) => {
    if (name.toLowerCase() === "cookie") return value.split(";").filter(isOwn).join(";").trimStart();
    return from !== "cookies" && TOKEN_HEADER.test(name) && !isOwn(value) ? "" : value;
  };
  const { rawHeaders = [], headers = {} } = request.raw ?? request;
  for (let at = 0; at < rawHeaders.length; at += 2) {
    const [name = "", value = ""] = [rawHeaders[at], rawHeaders[at + 1]];
    if (clean(name, value) === value) continue;
    rawHeaders[at + 1] = clean(name, value);
    const key = name.toLowerCase();
    const joined = headers[key];
    if (typeof joined === "string") headers[key] = clean(name, joined);
    if (!headers[key]) Reflect.deleteProperty(headers, key);
  }
  // A cookie parser may have run before the tenant was known.
  for (const parsed of [request.cookies ?? {}, request.signedCookies ?? {}]) {
    for (const name of Object.keys(parsed)) {
      if (!isOwn(JSON.stringify(parsed[name]))) Reflect.deleteProperty(parsed, name);
    }
  }
}

/** Needs no signature: the claim can only cause a refusal, and changing it breaks the signature. */
function hasOtherToken(value: unknown, tenant: Tenant): boolean {
  if (typeof value !== "string") return false;
  // Reads the text as cookie parsers do, and as guards that remove "Bearer " wherever it stands.
  const character = (_: string, hex: string) => String.fromCharCode(parseInt(hex, 16));
  const text = value
    .replace(/%([\da-f]{2})/gi, character)
    .replace(/\\u([\da-f]{4})/gi, character)
    .replace(/bearer\s*/gi, "");
  return (text.match(PAYLOAD) ?? []).some((payload) => isForOtherTenant(claimsIn(payload), tenant));
}
