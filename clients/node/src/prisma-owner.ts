// Prisma's transactions and promises stay with the client that made them, so other tenants must not use them.
import { wrongTenant } from "./context";
import { ReeveError } from "./errors";

export type Members = Record<string | symbol, unknown>;

/** What `tenantPrisma` returned, and the extended clients in its properties. */
export const tenantClients = new WeakSet<object>();

const promiseOwners = new WeakMap<object, string>();

export function isModel(value: unknown): value is object {
  return typeof (value as Members | null | undefined)?.findMany === "function";
}

/** A client from `$extends`. */
export function isClient(value: unknown): value is object {
  return typeof (value as Members | null | undefined)?.$transaction === "function";
}

/** Calls a method of a tenant's client, transaction, model or promise, and guards what it hands out. */
export function callOwned(ownerId: string, target: object, name: string, args: unknown[]): unknown {
  if (name === "$transaction") args = [transactionWork(ownerId, args[0]), ...args.slice(1)];
  const result: unknown = Reflect.apply((target as Members)[name] as () => unknown, target, args);
  if (isClient(result)) return guard(ownerId, result, "Prisma client");
  if ((result as Members | null | undefined)?.[Symbol.toStringTag] !== "PrismaPromise") return result;
  const promise = guard(ownerId, result as object, "Prisma promise");
  promiseOwners.set(promise, ownerId);
  return promise;
}

function transactionWork(ownerId: string, work: unknown): unknown {
  if (typeof work === "function") {
    return (transaction: object) => (work as (on: object) => unknown)(guard(ownerId, transaction, "transaction"));
  }
  if (Array.isArray(work) && work.some((promise: object) => (promiseOwners.get(promise) ?? ownerId) !== ownerId)) {
    throw new ReeveError("WRONG_TENANT", "$transaction got another tenant's query; a transaction has one database");
  }
  return work;
}

function guard(ownerId: string, target: object, what: string): object {
  return new Proxy(target, {
    get(_, name) {
      const value = (target as Members)[name];
      if (typeof name === "symbol" || name === "constructor") return value;
      if (typeof value !== "function") return isModel(value) ? guard(ownerId, value, what) : value;
      return (...args: unknown[]) => {
        const error = wrongTenant(what, ownerId);
        if (!error) return callOwned(ownerId, target, name, args);
        if (!["then", "catch", "finally"].includes(name)) throw error;
        return callOwned(ownerId, Promise.reject(error), name, args);
      };
    },
  });
}
