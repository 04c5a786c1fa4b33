// The tenant that the running code works for.
import { AsyncLocalStorage } from "node:async_hooks";
import { ReeveError } from "./errors";
import type { Tenant } from "./tenant";

/** A request whose tenant was refused keeps the error, for code that runs before the response is sent. */
export interface Context {
  tenant?: Tenant | undefined;
  refusal?: Error | undefined;
}

export const storage = new AsyncLocalStorage<Context | undefined>();

/** The tenant of the current request or `runAs`. Throws outside of those. */
export function currentTenant(): Tenant {
  const context = storage.getStore();
  if (context?.tenant) return context.tenant;
  const advice = "there is no current tenant; run this in a tenant's request, or in reeve.runAs(tenant, …)";
  throw context?.refusal ?? new ReeveError("NO_TENANT", advice);
}

/** Sockets and timers inherit the context that creates them. Those that outlive a request must have none. */
export function withoutTenant<T>(run: () => T): T {
  return storage.run(undefined, run);
}
