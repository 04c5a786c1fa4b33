// Protects a queue or worker of BullMQ or Bull at its first use, wherever the application keeps it.
import { tenantBull } from "./bull";
import { tenantEvents, tenantFlows, tenantQueue, tenantWorker } from "./bullmq";
import { detached, testing } from "./context";
import { stopAllWorkers } from "./exec-workers";
import { LISTENER_METHODS, recordListenerOwners } from "./job-listeners";
import { type Runner, tenantQueues } from "./jobs";
import { changeClass, copiesOf } from "./libraries";
import type { Method } from "./methods";

type Library = "bullmq" | "bull";
type Methods = Record<string, Method | undefined>;
type Protect = (instance: never, reeve: Runner) => object;

/** The client that looks up the jobs' tenants, unless an option has turned the library's protection off. */
const runners: Partial<Record<Library, Runner | undefined>> = {};
/** By prototype. */
const libraries = new WeakMap<object, Library>();
const used = new WeakSet<object>();

// A file may start its worker long before the client is made.
stopAllWorkers();

export function protectOwnQueues(
  reeve: Runner,
  { bullmq = true, bull = bullmq }: Partial<Record<Library, boolean>> = {},
): void {
  // A default tenant is the only tenant, and such tests replace libraries with mocks.
  if (testing.tenant) return;
  stopAllWorkers();
  runners.bullmq = bullmq ? reeve : undefined;
  runners.bull = bull ? reeve : undefined;
  for (const { Queue, FlowProducer, Worker, QueueEvents } of copiesOf("bullmq", "dist/cjs/index.js")) {
    protectClass("bullmq", Queue, (queue: { upsertJobScheduler: unknown }, runner) =>
      tenantEvents(runner, tenantQueue(queue)),
    );
    protectClass("bullmq", FlowProducer, tenantFlows);
    protectClass("bullmq", Worker, protectWorker, ["processJob", "emit"]);
    protectClass("bullmq", QueueEvents, protectWorker, ["emit"]);
  }
  for (const Bull of copiesOf("bull", "lib/queue.js")) {
    // Bull binds `processJob` to each queue, perhaps before the class is changed.
    protectClass("bull", Bull, (queue: { process: unknown }, runner) => tenantBull(runner, queue), [
      "nextJobFromJobData",
      "emit",
    ]);
  }
}

/** False for an object of a bundled library, whose class cannot be reached. */
export function isProtectedOnUse(instance: object): boolean {
  const prototype = Object.getPrototypeOf(instance) as object | null;
  const library = prototype && libraries.get(prototype);
  return library ? runners[library] !== undefined : prototype !== null && isProtectedOnUse(prototype);
}

function protectWorker(worker: { processJob: unknown; processFn?: unknown }, reeve: Runner): object {
  return worker.processFn ? tenantWorker(reeve, worker) : tenantEvents(reeve, worker);
}

/** A use is a call of a method that `protect` wraps, or of one of `others`. */
function protectClass(library: Library, Class: unknown, protect: Protect, others: string[] = []): void {
  changeClass(Class, (prototype) => {
    libraries.set(prototype, library);
    const sample = Object.assign(Object.create(prototype) as object, { handlers: {} });
    protect(sample as never, runners[library] as Runner);
    recordListenerOwners(prototype);
    // A queue listens and emits while it connects, which is before NestJS's module has read its options.
    const wrapped = Object.keys(sample).filter((name) => !["emit", ...LISTENER_METHODS].includes(name));
    for (const name of [...wrapped, ...others]) {
      const original = prototype[name];
      if (typeof original !== "function") continue;
      prototype[name] = function (this: Methods, ...args) {
        const reeve = runners[library];
        if (!reeve || used.has(this) || tenantQueues.has(this)) return original.apply(this, args);
        // A queue of Bull that only listens has no other use than these events.
        if (library === "bull" && name === "emit" && !String(args[0]).startsWith("global:"))
          return original.apply(this, args);
        used.add(this);
        skipOverrideOnce(this, name, original);
        protect(this as never, reeve);
        return this[name]?.(...args);
      };
    }
    const { run } = prototype;
    if (!run) return;
    // A worker's loop outlives the request that starts it.
    prototype.run = function (...args) {
      return detached(() => run.apply(this, args));
    };
  });
}

/** The first call starts again at the new wrapper, but has already passed a subclass's method. */
function skipOverrideOnce(instance: Methods, name: string, original: Method): void {
  const override = instance[name] ?? original;
  let next = original;
  instance[name] = (...args) => {
    const method = next;
    next = override;
    return method.apply(instance, args);
  };
}
