// Runs each GraphQL field as the tenant of its operation, even if its parent's value came from a shared callback.
import { type Context, forkContext, storage } from "../context";
import type { Provided } from "./shared-state";

interface Path {
  prev?: Path | undefined;
}

type Resolver = (source: unknown, args: unknown, context: unknown, info?: { path?: Path }) => unknown;

interface Schema {
  getTypeMap(): Record<string, { getFields?(): Record<string, { resolve?: Resolver; subscribe?: Resolver }> }>;
}

/** By root field. GraphQL's context object would not do as the key: an application may share one among requests. */
const contexts = new WeakMap<Path, Context>();

export function bindGraphqlFields(providers: Provided[]): void {
  for (const { names, instance } of providers) {
    if (!names.includes("GraphQLSchemaHost")) continue;
    // The getter `schema` throws in a gateway, which has no resolvers.
    const { _schema: schema } = instance as { _schema?: Schema };
    for (const [name, type] of Object.entries(schema?.getTypeMap() ?? {})) {
      // All schemas of the process share the introspection types.
      if (name.startsWith("__")) continue;
      for (const field of Object.values(type.getFields?.() ?? {})) {
        if (field.resolve) field.resolve = bindResolver(field.resolve);
        if (field.subscribe) field.subscribe = bindResolver(field.subscribe);
      }
    }
  }
}

function bindResolver(resolve: Resolver): Resolver {
  return (...args) => {
    const path = args[3]?.path;
    let root = path;
    while (root?.prev) root = root.prev;
    const inherited = (root && contexts.get(root)) ?? storage.getStore();
    if (!inherited) return resolve(...args);
    // A copy, so that @NoTenant() or @HostOnly() on one field does not change the tenant of the others.
    const context = forkContext(inherited);
    // The root field of a subscription's event often has no resolver.
    if (root) contexts.set(root, path === root ? context : inherited);
    return storage.run(context, resolve, ...args);
  };
}
