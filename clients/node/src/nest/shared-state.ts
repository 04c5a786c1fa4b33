// Finds the stock NestJS modules that keep state for the whole process, and splits that state by tenant.
import type { ModulesContainer } from "@nestjs/core";
import { tenantFlows, tenantProcessor, tenantQueue } from "../bullmq";
import type { Logger } from "../config";
import { storage, tenantIfAny, tenantKey } from "../context";
import { ConfigError } from "../errors";
import { hasMethods, type Method, wrapMethod } from "../methods";
import type { Reeve } from "../reeve";
import { isTenantDataSource } from "../typeorm";
import { splitSagas } from "./sagas";

/** A provider's instance, and the names of its token and of its classes. Names spare us importing the modules. */
export interface Provided {
  names: string[];
  instance: object;
}

const changed = new WeakSet<object>();

export function providersOf(modules: ModulesContainer): Provided[] {
  const found = new Map<object, string[]>();
  for (const module of modules.values()) {
    for (const [token, provider] of module.providers) {
      const instance = provider.instance;
      if (typeof instance !== "object" || instance === null) continue;
      const tokenName = typeof token === "symbol" ? token.description : typeof token === "string" ? token : undefined;
      found.set(instance, [...(found.get(instance) ?? classNames(instance)), ...(tokenName ? [tokenName] : [])]);
    }
  }
  return [...found].map(([instance, names]) => ({ instance, names }));
}

function classNames(instance: object): string[] {
  const prototype = Object.getPrototypeOf(instance) as { constructor?: { name: string } } | null;
  return prototype ? [prototype.constructor?.name ?? "", ...classNames(prototype)] : [];
}

export function splitSharedState(providers: Provided[], logger: Logger): void {
  for (const { names, instance } of providers) {
    // A test may give one object to several applications.
    if (changed.has(instance)) continue;
    changed.add(instance);
    if (names.includes("CACHE_MANAGER")) splitCache(instance);
    if (names.includes("EventBus")) splitSagas(instance);
    if (names.includes("ThrottlerStorage")) wrapMethod(instance, "increment", withOwnKey);
    if (names.includes("DataSource") && hasMethods(instance, "createQueryRunner") && !isTenantDataSource(instance)) {
      logger.warn("all tenants share a TypeORM data source; if it holds their data, pass its options to tenantTypeOrm");
    }
  }
}

/** Apollo's server, and so its cache, exists only after the modules have started. */
export function splitApolloCaches(providers: Provided[]): void {
  for (const { names, instance } of providers) {
    if (!names.includes("AbstractGraphQLDriver")) continue;
    const cache = (instance as { apolloServer?: { cache?: object } }).apolloServer?.cache;
    if (!cache || changed.has(cache)) continue;
    changed.add(cache);
    for (const name of ["get", "set", "delete"]) {
      wrapMethod(cache, name, (call, key: string, ...rest) => {
        // A persisted query is a query's text under its hash.
        if (key.startsWith("apq:")) return call(key, ...rest);
        // The response to a request without a tenant may still hold a tenant's data, from a field with @HostOnly().
        if (key.startsWith("fqc:") && storage.getStore()?.refusal) return Promise.resolve(undefined);
        return call(ownKey(key), ...rest);
      });
    }
  }
}

export function carryTenantInJobs(providers: Provided[], reeve: Reeve): void {
  const decorators = providers.filter(({ names }) => names.includes("ProcessorDecoratorService"));
  if (decorators.length === 0) {
    throw new ConfigError("the option bullmq needs a queue from BullModule.registerQueue, and a recent @nestjs/bullmq");
  }
  for (const { instance } of decorators) {
    wrapMethod(instance, "decorate", (decorate, processor: Method) => decorate(tenantProcessor(reeve, processor)));
  }
  for (const { names, instance } of providers) {
    if (names.includes("Queue") && "upsertJobScheduler" in instance) tenantQueue(instance);
    if (names.includes("FlowProducer") && "getFlow" in instance) tenantFlows(instance);
  }
}

function ownKey(key: string): string {
  return tenantIfAny() ? tenantKey(key) : key;
}

function withOwnKey(call: Method, key: string, ...rest: unknown[]): unknown {
  return call(ownKey(key), ...rest);
}

function splitCache(cache: object): void {
  for (const name of ["get", "set", "del", "ttl", "wrap"]) wrapMethod(cache, name, withOwnKey);
  for (const name of ["mget", "mdel"]) wrapMethod(cache, name, (call, keys: string[]) => call(keys.map(ownKey)));
  wrapMethod(cache, "mset", async (set, entries: { key: string }[]) => {
    await set(entries.map((entry) => ({ ...entry, key: ownKey(entry.key) })));
    return entries;
  });
}
