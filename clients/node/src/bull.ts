// Carries the tenant from the code that adds a Bull job to the handler that runs it.
import { tenantIfAny, withoutTenant } from "./context";
import { intercept } from "./isolation/probe";
import {
  hideOtherJobs,
  type JobLike,
  type JobOptions,
  ownId,
  ownJob,
  ownOptions,
  type Repeat,
  tenantProcessor,
  tenantQueues,
} from "./jobs";
import { wrapMethod } from "./methods";
import type { Reeve } from "./reeve";

export { jobTenant } from "./jobs";

interface Internals {
  /** By job name. Each returns a promise, also for a processor that takes `done`. */
  handlers: Record<string, ((job: { opts: object }) => unknown) | undefined>;
  defaultJobOptions?: JobOptions;
}

/** The key of a repeatable job is `NAME:JOB_ID:…`. */
const OWNER_IN_KEY = /:(t_[\da-f]{12})-/;

/** Makes a Bull queue run each job as the tenant that added it, keep tenants' ids apart, and hide other tenants' jobs. */
export function tenantBull<Queue extends { process: unknown }>(reeve: Pick<Reeve, "runAs">, queue: Queue): Queue {
  if (tenantQueues.has(queue)) return queue;
  tenantQueues.add(queue);
  intercept(queue, "add", "setWorkerName");
  const { handlers, defaultJobOptions } = queue as unknown as Internals;
  wrapMethod(queue, "add", (add, ...args: unknown[]) => {
    // The job's name is optional.
    const [name, [data, given]] = typeof args[0] === "string" ? [[args[0]], args.slice(1)] : [[], args];
    const options: JobOptions = { ...defaultJobOptions, ...(given as JobOptions | undefined) };
    return add(...name, data, ownOptions(options.repeat ? { ...options, repeat: ownRepeat(options.repeat) } : options));
  });
  wrapMethod(queue, "addBulk", (add, jobs: JobLike[]) => add(jobs.map(ownJob)));
  wrapMethod(queue, "removeDebounceKey", (remove, id: string) => remove(ownId(id)));
  hideOtherJobs(queue, ["getJobLogs", "removeJobs"]);
  splitRepeatables(queue);

  const bindHandler = (name: string) => {
    const handler = handlers[name];
    if (handler) handlers[name] = tenantProcessor(reeve, handler);
  };
  Object.keys(handlers).forEach(bindHandler);
  wrapMethod(queue, "setHandler", (set, name: string, handler: unknown) => {
    set(name, handler);
    bindHandler(name);
  });
  // These events come from a connection that Bull opens on first use, which may be in a tenant's request.
  wrapMethod(queue, "emit", (emit, event: string | symbol, ...args: unknown[]) =>
    String(event).startsWith("global:") ? withoutTenant(() => emit(event, ...args)) : emit(event, ...args),
  );
  return queue;
}

function splitRepeatables(queue: object): void {
  wrapMethod(queue, "removeRepeatable", (remove, ...args: (string | Repeat)[]) =>
    remove(...args.map((given) => (typeof given === "object" ? ownRepeat(given) : given))),
  );
  wrapMethod(queue, "getRepeatableJobs", async (get, ...args) =>
    ((await get(...args)) as { key: string }[]).filter(({ key }) => isVisibleKey(key)),
  );
  wrapMethod(queue, "removeRepeatableByKey", async (remove, key: string) => {
    if (isVisibleKey(key)) await remove(key);
  });
}

/** Without an id, two tenants with one schedule would share one job. */
function ownRepeat(repeat: Repeat): Repeat {
  return tenantIfAny() ? { ...repeat, jobId: ownId(repeat.jobId ?? "") } : repeat;
}

function isVisibleKey(key: string): boolean {
  const [tenant, owner] = [tenantIfAny(), OWNER_IN_KEY.exec(key)?.[1]];
  return !tenant || owner === undefined || owner === tenant.id;
}
