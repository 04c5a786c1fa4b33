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

/** Makes a listener or callback run as the tenant that is current now, whoever calls it. Throws if there is none. */
export function bindTenant<This, Args extends unknown[], Result>(
  run: (this: This, ...args: Args) => Result,
): (this: This, ...args: Args) => Result {
  return bindContext(run, { tenant: currentTenant() });
}

/** @internal */
export function bindContext<This, Args extends unknown[], Result>(
  run: (this: This, ...args: Args) => Result,
  context: Context | undefined,
): (this: This, ...args: Args) => Result {
  return function (...args) {
    return storage.run(context, () => run.apply(this, args));
  };
}

/** The error for using something of one tenant while another is current. Code without a tenant may use it. */
export function wrongTenant(what: string, ownerId: string): ReeveError | undefined {
  const current = storage.getStore()?.tenant;
  if (!current || current.id === ownerId) return undefined;
  const message = `this ${what} belongs to another tenant than the current one; make a new one inside runAs`;
  return new ReeveError("WRONG_TENANT", message);
}
