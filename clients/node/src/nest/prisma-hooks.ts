// Finds a Prisma subclass that extends itself or adds a listener in a lifecycle hook, which does not run for tenants' clients.
import { Logger } from "@nestjs/common";
import type { Finding } from "../isolation/report";
import type { Method } from "../methods";

const HOOKS = ["onModuleInit", "onApplicationBootstrap"];
/** A hook that waits in a loop for some answer would otherwise never end. */
const CALLS_MAX = 10_000;

/** The missing extension may be one that hides rows or encrypts values, so the application must not start. */
export function hookFindings(Class: { name: string; prototype: unknown }): Finding[] {
  const prototype = Class.prototype as Record<string, Method | undefined>;
  return HOOKS.filter((hook) => prototype[hook]).map((hook) => ({
    name: "prisma",
    holds: async () => !(await callsExtends(prototype, hook, Class.name)),
    remedy: `${Class.name} calls $extends in ${hook}, which does not run for tenants' clients; call it in a property's initializer`,
  }));
}

/** Runs the hook on a stand-in that has the subclass's methods, and whose queries and dependencies do nothing. */
async function callsExtends(prototype: Record<string, unknown>, hook: string, name: string): Promise<boolean> {
  const seen = { calls: 0, isExtended: false, isListening: false, isDone: false };
  const inert: unknown = new Proxy(() => undefined, {
    get: (_, key) => (key === "then" ? undefined : key === Symbol.toPrimitive ? () => "" : inert),
    set: () => true,
    apply() {
      if (!seen.isDone && ++seen.calls > CALLS_MAX) throw new Error("it did not end");
      return inert;
    },
  });
  const standIn = new Proxy(
    {},
    {
      get(_, key) {
        if (key === "$extends") seen.isExtended = true;
        if (key === "$on") seen.isListening = true;
        const method = typeof key === "string" && !/^[$_]/.test(key) ? methodOf(prototype, key) : undefined;
        return method ?? (key === "then" ? undefined : inert);
      },
    },
  );
  try {
    await (prototype[hook] as Method).call(standIn);
  } catch (cause) {
    const advice = "remove the hook, which does not run for tenants' clients";
    if (!seen.isExtended) throw new Error(`${name}.${hook} needs a real client; ${advice}`, { cause });
  } finally {
    seen.isDone = true;
    if (seen.isListening) {
      new Logger("Reeve").warn(
        `${name} calls $on in ${hook}, which does not run for tenants' clients; call it in the constructor`,
      );
    }
  }
  return seen.isExtended;
}

function methodOf(prototype: object | null, name: string): unknown {
  if (!prototype) return undefined;
  const value: unknown = Object.getOwnPropertyDescriptor(prototype, name)?.value;
  return typeof value === "function" ? value : methodOf(Object.getPrototypeOf(prototype) as object | null, name);
}
