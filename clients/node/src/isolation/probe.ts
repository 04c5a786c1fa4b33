// Two tenants that exist only for the check at start, and whose calls never reach a store.
import { storage } from "../context";
import { wrapMethod } from "../methods";
import type { Tenant } from "../tenant";

export interface Call {
  tenant: Tenant;
  args: unknown[];
}

const probeTenant = (digit: string): Tenant => ({
  id: `t_${digit.padStart(12, "0")}`,
  slug: `probe-${digit}`,
  region: "",
  schemaVersion: 0,
  settings: {},
});

export const PROBES = [probeTenant("1"), probeTenant("2")] as const;

/** By the copy of a probe tenant that `callsOf` made. */
const recordings = new WeakMap<Tenant, Call[]>();

export function asTenant<T>(tenant: Tenant, run: () => T): T {
  return storage.run({ tenant }, run);
}

/** Inside `callsOf`, these methods record their arguments and do nothing else. Call it before protecting the methods. */
export function intercept(target: object, ...names: string[]): void {
  for (const name of names) {
    wrapMethod(target, name, (call, ...args: unknown[]) => {
      const tenant = storage.getStore()?.tenant;
      const calls = tenant && recordings.get(tenant);
      if (!calls) return call(...args);
      calls.push({ tenant, args });
      return Promise.resolve(undefined);
    });
  }
}

/** The calls that reached intercepted methods while `run` ran as this tenant. */
export async function callsOf(probe: Tenant, run: () => unknown): Promise<Call[]> {
  const [tenant, calls] = [{ ...probe }, [] as Call[]];
  recordings.set(tenant, calls);
  try {
    await asTenant(tenant, run);
  } catch (error) {
    // A library may not expect the empty answer of an intercepted method.
    if (calls.length === 0) throw error;
  }
  return calls;
}

/** True if each of these operations passes on a first argument that names the current tenant. */
export async function keysAreSplit(...operations: (() => unknown)[]): Promise<boolean> {
  for (const operation of operations) {
    for (const probe of PROBES) {
      const calls = await callsOf(probe, operation);
      if (calls.length === 0 || !calls.every(({ args }) => JSON.stringify(args[0]).includes(probe.id))) return false;
    }
  }
  return true;
}
