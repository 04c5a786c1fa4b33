// Binds an application's own tokens and sessions to the tenant at which the user signed in.
import type { IncomingMessage, ServerResponse } from "node:http";
import { type Context, currentTenant, tenantIfAny } from "./context";
import { ReeveError } from "./errors";

/** The token claim and the session key that hold the tenant's id. */
export const TENANT_CLAIM = "reeve_tenant";

/** A request after `express-session` or `cookie-session`. */
interface SessionRequest extends IncomingMessage {
  session?: Record<string, unknown> | null;
  sessionStore?: { generate(request: IncomingMessage): void };
}

const boundSessions = new WeakSet<IncomingMessage>();

/** Throws `TENANT_MISMATCH` unless this is the id or slug of the current tenant, or a list that contains it. */
export function assertTenant(names: string | readonly string[] | null | undefined): void {
  const { id, slug } = currentTenant();
  if ([names].flat().some((name) => name === id || name === slug)) return;
  throw new ReeveError("TENANT_MISMATCH", `the user does not belong to tenant ${slug}`);
}

/** @internal */
export function withTenantClaim(payload: unknown): unknown {
  const tenant = tenantIfAny();
  if (!tenant || typeof payload !== "object" || payload === null || Buffer.isBuffer(payload)) return payload;
  return { [TENANT_CLAIM]: tenant.id, ...payload };
}

/**
 * The signature is left to the application: the claim can only cause a refusal, and removing it breaks the signature.
 * @internal
 */
export function isOtherTenantsToken(token: unknown): boolean {
  const tenant = tenantIfAny();
  if (!tenant || typeof token !== "string") return false;
  try {
    const payload = JSON.parse(Buffer.from(token.split(".")[1] ?? "", "base64url").toString()) as object;
    return TENANT_CLAIM in payload && ![payload[TENANT_CLAIM]].flat().includes(tenant.id);
  } catch {
    return false;
  }
}

/**
 * Replaces another tenant's session with an empty one, and records the tenant in a session that holds data.
 * @internal
 */
export function bindSession(request: SessionRequest, response: ServerResponse, context: Context): void {
  if (!request.session || boundSessions.has(request)) return;
  boundSessions.add(request);
  const id = context.tenant?.id;
  if ((request.session[TENANT_CLAIM] ?? id) !== id) {
    if (request.sessionStore) request.sessionStore.generate(request);
    else request.session = {};
  }
  // Signing in replaces the session, so the tenant is recorded last, just before the session middleware saves it.
  for (const name of ["writeHead", "end"] as const) {
    const send = response[name].bind(response) as (...args: unknown[]) => ServerResponse;
    response[name] = (...args: unknown[]) => {
      const { session } = request;
      // A route with @NoTenant() has dropped the tenant by now.
      if (context.tenant && session && Object.keys(session).some((key) => key !== "cookie")) {
        session[TENANT_CLAIM] ??= id;
      }
      return send(...args);
    };
  }
}
