// A tenant as services see it, and where its database is.
import type { Key } from "./claims";
import type { Address } from "./config";
import { ReeveError } from "./errors";

export type Settings = Readonly<Record<string, boolean | number | string | undefined>>;

export interface Tenant {
  /** `t_` and 12 hex digits. */
  readonly id: string;
  readonly slug: string;
  readonly region: string;
  readonly schemaVersion: number;
  /** As set by `reeve tenant set`, when the tenant was resolved. */
  readonly settings: Settings;
}

export type TenantState = "provisioning" | "active" | "suspended" | "deleting" | "deleted" | "failed";

export interface Resolution {
  readonly tenant: Tenant;
  readonly state: TenantState;
  readonly keys: readonly Key[];
  readonly revision: number;
  readonly database: string;
  readonly placement: number;
  readonly epoch: number;
  readonly credentialVersion: number;
  readonly write: Address | undefined;
  readonly read: readonly Address[];
  readonly changingPrimary: boolean;
  readonly serverCa: string;
}

export interface Serving extends Resolution {
  readonly write: Address;
}

export function serves(resolution: Resolution | undefined): resolution is Serving {
  return resolution?.state === "active" && resolution.write !== undefined;
}

export function notFound(name: string): ReeveError {
  return new ReeveError("TENANT_NOT_FOUND", `there is no tenant ${name}`);
}

export function notServing(name: string, state: string): ReeveError {
  if (state === "deleting" || state === "deleted") return notFound(name);
  if (state === "suspended") return new ReeveError("TENANT_SUSPENDED", `tenant ${name} is suspended`);
  const why = state === "active" ? "has no primary that this network can reach" : `is in state ${state}`;
  return new ReeveError("TENANT_NOT_SERVING", `tenant ${name} ${why}`);
}
