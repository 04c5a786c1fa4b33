// A tenant as services see it, and where its database is.
import type { Key } from "./claims";
import type { Address } from "./config";
import { ConfigError, ReeveError } from "./errors";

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
  readonly channel: string;
  readonly labels: Readonly<Record<string, string>>;
  readonly isCopy: boolean;
  readonly keys: readonly Key[];
  readonly revision: number;
  readonly database: string;
  readonly placement: number;
  readonly epoch: number;
  readonly credentialVersion: number;
  readonly write: Address | undefined;
  readonly read: readonly Address[];
  readonly changingPrimary: boolean;
  /** The tenant is held for the switch of a move: open transactions go on, and new ones wait. */
  readonly switching: boolean;
  readonly serverCa: string;
  /** A provider runs the server, and `serverCa` is the provider's. */
  readonly external: boolean;
}

export interface Serving extends Resolution {
  readonly write: Address;
}

export function serves(resolution: Resolution | undefined): resolution is Serving {
  return resolution?.state === "active" && resolution.write !== undefined;
}

/** For a tenant whose database is given by a URL, and not by the registry. */
export function unlistedResolution(tenant: Tenant, keys: readonly Key[]): Serving {
  return {
    tenant,
    state: "active",
    channel: "",
    labels: {},
    isCopy: false,
    keys,
    revision: 1,
    database: tenant.id,
    placement: 0,
    epoch: 1,
    credentialVersion: 1,
    write: { host: "unlisted", port: 0 },
    read: [],
    changingPrimary: false,
    switching: false,
    serverCa: "",
    external: false,
  };
}

/** Selects among the active tenants. */
export interface TenantFilter {
  /** Only the tenants on this schema channel. */
  channel?: string;
  /** Only the tenants with all of these labels. */
  labels?: Readonly<Record<string, string>>;
  /** Also the copies that `reeve restore --as` made. Default false. */
  includeCopies?: boolean;
}

export function selectTenants(all: readonly Resolution[], filter: TenantFilter): Tenant[] {
  checkFilter(filter);
  const { channel, includeCopies = false } = filter;
  const labels = Object.entries(filter.labels ?? {});
  const isSelected = (one: Resolution) =>
    one.state === "active" &&
    (includeCopies || !one.isCopy) &&
    (channel ?? one.channel) === one.channel &&
    labels.every(([name, value]) => Object.hasOwn(one.labels, name) && one.labels[name] === value);
  return all.filter(isSelected).map(({ tenant }) => tenant);
}

/** In plain JavaScript, a filter that was ignored would run the job for too many tenants. */
function checkFilter(filter: object): void {
  const types: Record<string, string> = { channel: "String", labels: "Object", includeCopies: "Boolean" };
  for (const [name, value] of Object.entries(filter)) {
    const isValid =
      name in types
        ? value === undefined || Object.prototype.toString.call(value) === `[object ${types[name]}]`
        : !["label", "channels"].includes(name);
    if (!isValid) {
      throw new ConfigError(
        `the option ${name} is not valid; use channel: "a", labels: { a: "b" } or includeCopies: true`,
      );
    }
  }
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
