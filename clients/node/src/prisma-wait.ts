// Prisma fails a transaction that has no connection after `maxWait`, even while its tenant is held or has no primary.
import { LIMIT_MAX, type Limits } from "./config";
import { forkContext, processContext, storage } from "./context";
import { hasMethods, wrapMethod } from "./methods";

const DEFAULT_MAX_WAIT_MS = 2_000;

/** Leaves the wait to the pool, which applies the application's own `maxWait` only to the queue for a free connection. */
export function waitInPool(client: object, { timeoutMs, switchTimeoutMs }: Limits): void {
  const engine = (client as { _engine?: unknown })._engine;
  if (!hasMethods(engine, "transaction")) return;
  // Every transaction with a `maxWait` starts here, also one of a batch, a subclass or an extension.
  wrapMethod(engine, "transaction", (call, action: string, headers: unknown, options?: { maxWait?: number }) => {
    const maxWait = options?.maxWait;
    if (action !== "start" || !maxWait) return call(action, headers, options);
    const current = storage.getStore();
    const queueMs = maxWait === DEFAULT_MAX_WAIT_MS ? undefined : maxWait;
    const longer = { ...options, maxWait: Math.min(maxWait + timeoutMs + switchTimeoutMs, LIMIT_MAX) };
    return storage.run(
      { ...(current ? forkContext(current) : processContext()), queueMs },
      call,
      action,
      headers,
      longer,
    );
  });
}
