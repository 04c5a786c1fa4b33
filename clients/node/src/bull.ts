// Carries the tenant from the code that adds a Bull job to the handler that runs it.
import { tenantIfAny } from "./context";
import { stopWorker } from "./exec-workers";
import { intercept } from "./isolation/probe";
import { DelayedError } from "./job-delay";
import { bindJobEvents } from "./job-events";
import { waitWithoutTenant } from "./job-listeners";
import {
  givenId,
  hideOtherJobs,
  hideOtherSchedules,
  type JobLike,
  type JobOptions,
  ownId,
  ownJob,
  ownOptions,
  refuseMissedSchedule,
  refuseWholeQueue,
  type Repeat,
  tenantProcessor,
  tenantQueues,
  withTraceableId,
} from "./jobs";
import { wrapMethod } from "./methods";
import type { Reeve } from "./reeve";

export { jobTenant } from "./jobs";

interface Internals {
  /** By job name. Each returns a promise, also for a processor that takes `done`. */
  handlers: Record<string, ((job: { opts: object }) => unknown) | undefined>;
  defaultJobOptions?: JobOptions;
  getJob(id: string): Promise<unknown>;
}

interface Repeatable {
  key: string;
  name: string;
  id: string | null;
}

/** The key of a repeatable job is `NAME:JOB_ID:…`. */
const OWNER_IN_KEY = /:(t_[\da-f]{12})-/;

/** Makes a Bull queue run each job as the tenant that added it, keep tenants' ids apart, and hide other tenants' jobs. */
export function tenantBull<Queue extends { process: unknown }>(reeve: Pick<Reeve, "runAs">, queue: Queue): Queue {
  if (tenantQueues.has(queue)) return queue;
  tenantQueues.add(queue);
  stopWorker(queue);
  intercept(queue, "add", "setWorkerName");
  const { handlers, defaultJobOptions } = queue as unknown as Internals;
  wrapMethod(queue, "add", (add, ...args: unknown[]) => {
    // The job's name is optional.
    const [name, [data, given]] = typeof args[0] === "string" ? [[args[0]], args.slice(1)] : [[], args];
    const options: JobOptions = { ...defaultJobOptions, ...(given as JobOptions | undefined) };
    return add(
      ...name,
      data,
      ownOptions(options.repeat ? { ...options, repeat: ownRepeat(options.repeat) } : withTraceableId(options)),
    );
  });
  wrapMethod(queue, "addBulk", (add, jobs: JobLike[]) => add(jobs.map((job) => ownJob(job, defaultJobOptions))));
  wrapMethod(queue, "removeDebounceKey", (remove, id: string) => remove(ownId(id)));
  hideOtherJobs(queue, ["getJobLogs", "removeJobs"]);
  refuseWholeQueue(queue, ["obliterate", "empty", "clean", "retryJobs"]);
  splitRepeatables(queue);
  waitWithoutTenant((queue.constructor as { Job?: unknown }).Job, "finished");
  bindJobEvents(reeve, queue, {
    // The id of a repeatable job is a hash.
    getJob: (id) => (id.startsWith("repeat:") ? (queue as unknown as Internals).getJob(id) : undefined),
    present: withGivenRepeatId,
  });
  wrapMethod(queue, "emit", (emit, ...args: unknown[]) =>
    args[0] === "failed" && args[2] instanceof DelayedError ? false : emit(...args),
  );

  const bindHandler = (name: string) => {
    const handler = handlers[name];
    if (!handler) return;
    const run = tenantProcessor(reeve, (job) => handler(withGivenRepeatId(job)));
    handlers[name] = (job) =>
      run(job).catch((error: unknown) => {
        // Bull would count an attempt for any error.
        if (error instanceof DelayedError) wrapMethod(job, "moveToFailed", () => Promise.resolve());
        throw error;
      });
  };
  Object.keys(handlers).forEach(bindHandler);
  wrapMethod(queue, "setHandler", (set, name: string, handler: unknown) => {
    set(name, handler);
    bindHandler(name);
  });
  return queue;
}

function splitRepeatables(queue: object): void {
  wrapMethod(queue, "removeRepeatable", (remove, ...args: (string | Repeat)[]) =>
    remove(...args.map((given) => (typeof given === "object" ? ownRepeat(given) : given))),
  );
  hideOtherSchedules(queue, ownerInKey, "getRepeatableJobs", "getRepeatableCount");
  wrapMethod(queue, "getRepeatableJobs", async (get, ...args) => {
    const visible = (await get(...args)) as Repeatable[];
    return tenantIfAny() ? visible.map((one) => ({ ...one, id: givenId(one.id ?? "") || null })) : visible;
  });
  for (const name of ["add", "getJob", "getJobs"]) {
    wrapMethod(queue, name, (call, ...args) =>
      (call(...args) as Promise<unknown>).then((found) =>
        Array.isArray(found) ? found.map(withGivenRepeatId) : withGivenRepeatId(found),
      ),
    );
  }
  const repeatables = queue as { getRepeatableJobs(): Promise<Repeatable[]> };
  refuseMissedSchedule(
    queue,
    "removeRepeatable",
    (first: string | Repeat, repeat?: Repeat) =>
      typeof first === "string" ? `${repeat?.jobId ?? ""}:${first}` : `${first.jobId ?? ""}:__default__`,
    async () => (await repeatables.getRepeatableJobs()).map(({ id, name }) => `${id ?? ""}:${name}`),
  );
  wrapMethod(queue, "removeRepeatableByKey", async (remove, key: string) => {
    const tenant = tenantIfAny();
    if (!tenant || ownerInKey(key) === tenant.id) await remove(key);
  });
}

/** Without an id, two tenants with one schedule would share one job. */
function ownRepeat(repeat: Repeat): Repeat {
  return tenantIfAny() ? { ...repeat, jobId: ownId(repeat.jobId ?? "") } : repeat;
}

/** Code without a tenant keeps the prefix, which it needs to remove the job. Bull has stored the next run by now. */
function withGivenRepeatId<Job>(job: Job): Job {
  const options = (job as JobLike | null | undefined)?.opts;
  if (!options?.repeat || !options.reeveTenant || options.reeveTenant !== tenantIfAny()?.id) return job;
  const { jobId = "", ...repeat } = options.repeat;
  const given = givenId(String(jobId));
  options.repeat = given ? { ...repeat, jobId: given } : repeat;
  return job;
}

function ownerInKey(key: string): string | undefined {
  return OWNER_IN_KEY.exec(key)?.[1];
}
