export type { Selector } from "./claims";
export type { ConnectionOptions, Limits, Logger, ReeveOptions } from "./config";
export { bindTenant, currentTenant, tenantKey, withoutTenant } from "./context";
export { ConfigError, type Problem, type Reason, ReeveError, RegistryError } from "./errors";
export { assertTenant, type LoginOptions, TENANT_CLAIM } from "./logins";
export {
  type ChangeOptions,
  type DeleteOptions,
  Management,
  type ManagementOptions,
  type NewTenant,
  type TenantInfo,
} from "./management";
export { outageOf } from "./outage";
export { type PoolOptions, Reeve, type ReeveHealth, TenantsFailedError } from "./reeve";
export { tenantOf } from "./request";
export { type SelectOptions, tenantSelector } from "./select";
export type { Settings, Tenant, TenantFilter, TenantState } from "./tenant";
export type { SecretTokenOptions, TokenOptions } from "./token";
export { runAsUser, type UserId, type UserOptions } from "./user";
