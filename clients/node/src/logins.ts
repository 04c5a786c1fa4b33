// Checks that a user belongs to the current tenant.
import { currentTenant } from "./context";
import { ReeveError } from "./errors";

/** The token claim and the session key that hold the tenant's id. */
export const TENANT_CLAIM = "reeve_tenant";

/** Throws `TENANT_MISMATCH` unless this is the id or slug of the current tenant, or a list that contains it. */
export function assertTenant(names: string | readonly string[] | null | undefined): void {
  const { id, slug } = currentTenant();
  if ([names].flat().some((name) => name === id || name === slug)) return;
  throw new ReeveError("TENANT_MISMATCH", `the user does not belong to tenant ${slug}`);
}
