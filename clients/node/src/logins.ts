// Checks that a user belongs to the current tenant.
import { currentTenant } from "./context";
import { ReeveError } from "./errors";
import type { Tenant } from "./tenant";

/** The token claim and the session key that hold the tenant's id. */
export const TENANT_CLAIM = "reeve_tenant";

/** Throws `TENANT_MISMATCH` unless this is the id or slug of the current tenant, or a list that contains it. */
export function assertTenant(names: string | readonly string[] | null | undefined): void {
  const { id, slug } = currentTenant();
  if ([names].flat().some((name) => name === id || name === slug)) return;
  throw new ReeveError("TENANT_MISMATCH", `the user does not belong to tenant ${slug}`);
}

/** False for claims that name no tenant. */
export function isForOtherTenant(claims: Record<string, unknown> | undefined, { id, slug }: Tenant): boolean {
  const owner = claims?.[TENANT_CLAIM] ?? id;
  return ![owner].flat().some((name) => name === id || name === slug);
}

/** Reads the middle part of a JWT. */
export function claimsIn(payload: string): Record<string, unknown> | undefined {
  try {
    const claims: unknown = JSON.parse(Buffer.from(payload, "base64url").toString());
    return typeof claims === "object" && claims !== null ? (claims as Record<string, unknown>) : undefined;
  } catch {
    return undefined;
  }
}
