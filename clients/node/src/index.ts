export type { Selector } from "./claims";
export type { ConnectionOptions, Limits, Logger, ReeveOptions } from "./config";
export { bindTenant, currentTenant } from "./context";
export { ConfigError, type Problem, type Reason, ReeveError, RegistryError } from "./errors";
export { type ChangeOptions, Management, type ManagementOptions, type NewTenant, type TenantInfo } from "./management";
export { type PoolOptions, Reeve, type ReeveHealth, TenantsFailedError } from "./reeve";
export { type SelectOptions, tenantSelector } from "./select";
export type { Settings, Tenant, TenantState } from "./tenant";
export type { TokenOptions } from "./token";
