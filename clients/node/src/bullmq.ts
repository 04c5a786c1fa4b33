// Carries the tenant from the code that adds a BullMQ job to the worker that runs it.
import { createHash } from "node:crypto";
import { tenantIfAny } from "./context";
import { ConfigError } from "./errors";
import { stopWorker } from "./exec-workers";
import { intercept } from "./isolation/probe";
import { bindJobEvents } from "./job-events";
import { waitWithoutTenant } from "./job-listeners";
import {
  findOwnJob,
  hideOtherJobs,
  hideOtherSchedules,
  isVisible,
  type JobLike,
  type JobOptions,
  ownerInId,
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
import { type Method, wrapMethod } from "./methods";
import type { Reeve } from "./reeve";

export { jobTenant, tenantProcessor } from "./jobs";

/** The methods of a queue that take the id of a schedule or of a deduplication. */
const KEYED_METHODS = [
  "getJobScheduler",
  "removeJobScheduler",
  "removeRepeatableByKey",
  "getDeduplicationJobId",
  "removeDeduplicationKey",
  "getDebounceJobId",
  "removeDebounceKey",
];

/** Makes a `Queue` record the current tenant in its jobs, keep tenants' ids apart, and hide other tenants' jobs. */
export function tenantQueue<Queue extends { upsertJobScheduler: unknown }>(queue: Queue): Queue {
  if (tenantQueues.has(queue)) return queue;
  tenantQueues.add(queue);
  intercept(queue, "add");
  const { jobsOpts: defaults } = queue as { jobsOpts?: JobOptions };
  wrapMethod(queue, "add", (add, name: string, data: unknown, opts?: JobOptions) =>
    add(
      name,
      data,
      ownOptions(
        opts?.repeat ? { ...opts, repeat: ownRepeat(name, opts.repeat, opts.jobId) } : withTraceableId(opts, defaults),
      ),
    ),
  );
  wrapMethod(queue, "removeRepeatable", (remove, name: string, repeat: Repeat, jobId?: string) =>
    remove(name, ownRepeat(name, repeat, jobId), jobId),
  );
  wrapMethod(queue, "addBulk", (add, jobs: JobLike[]) => add(jobs.map((job) => ownJob(job, defaults))));
  wrapMethod(queue, "upsertJobScheduler", (upsert, id: string, repeat: unknown, template: JobLike = {}) =>
    // BullMQ names the jobs after the scheduler by default.
    upsert(ownId(id), repeat, { name: id, ...template, opts: ownOptions(template.opts) }),
  );
  for (const name of KEYED_METHODS) {
    wrapMethod(queue, name, (call, id: string) => call(ownId(id)));
  }
  hideOtherJobs(queue, ["remove", "getJobState", "getJobLogs", "addJobLog", "getDependencies", "updateJobProgress"]);
  hideFromJobClass((queue as { Job?: { fromId: Method } }).Job);
  hideOtherSchedules(queue, ownerInId, "getJobSchedulers", "getJobSchedulersCount");
  hideOtherSchedules(queue, ownerInId, "getRepeatableJobs");
  refuseWholeQueue(queue, ["obliterate", "drain", "clean", "retryJobs", "promoteJobs"]);
  const schedulers = queue as unknown as { getJobSchedulers(): Promise<({ key: string } | undefined)[]> };
  const keys = async () => (await schedulers.getJobSchedulers()).map((one) => one?.key ?? "");
  refuseMissedSchedule(queue, "removeJobScheduler", String, keys);
  refuseMissedSchedule(queue, "removeRepeatableByKey", String, keys);
  refuseMissedSchedule(queue, "removeRepeatable", repeatKey, keys);
  bindJobEvents(undefined, queue, { emitsAsCaller: true });
  return queue;
}

/** Makes a `Worker` run each job, and the listeners of that job's events, as the tenant that added the job. */
export function tenantWorker<Worker extends { processJob: unknown }>(
  reeve: Pick<Reeve, "runAs">,
  worker: Worker,
): Worker {
  const internals = worker as { processFn?: (job: { opts: object }) => unknown };
  if (!internals.processFn) throw new ConfigError("tenantWorker needs a Worker of BullMQ 5 or 6 that has a processor");
  stopWorker(worker);
  if (!tenantQueues.has(internals.processFn))
    internals.processFn = tenantProcessor(reeve, internals.processFn.bind(worker));
  return tenantEvents(reeve, worker);
}

/** Makes a `QueueEvents` run its listeners as the job's tenant. A tenant's listener gets only its own jobs. */
export function tenantEvents<Events extends object>(reeve: Pick<Reeve, "runAs">, events: Events): Events {
  waitWithoutTenant((events as { Job?: unknown }).Job, "waitUntilFinished");
  bindJobEvents(reeve, events);
  return events;
}

/** Makes a `FlowProducer` record the current tenant in every job of a flow, and hide other tenants' flows. */
export function tenantFlows<Producer extends { getFlow: unknown }>(producer: Producer): Producer {
  if (tenantQueues.has(producer)) return producer;
  tenantQueues.add(producer);
  intercept(producer, "add");
  wrapMethod(producer, "add", (add, flow: JobLike, ...rest) => add(ownJob(flow), ...rest));
  wrapMethod(producer, "addBulk", (add, flows: JobLike[]) => add(flows.map((flow) => ownJob(flow))));
  wrapMethod(producer, "getFlow", async (get, query: { id: string }) => {
    const flow = (await get(query)) as { job: JobLike } | undefined;
    if (flow && isVisible(flow.job)) return flow;
    return ownId(query.id) === query.id ? undefined : get({ ...query, id: ownId(query.id) });
  });
  return producer;
}

/** `Job.fromId(queue, id)` reads a job without calling any method that `tenantQueue` wraps. */
function hideFromJobClass(Job: { fromId: Method } | undefined): void {
  if (!Job || tenantQueues.has(Job)) return;
  tenantQueues.add(Job);
  const { fromId } = Job;
  Job.fromId = function (this: unknown, queue, id) {
    const get = (one: unknown) => fromId.call(this, queue, one);
    return tenantQueues.has(queue as object) ? findOwnJob(get, id as string) : get(id);
  };
}

/** BullMQ's default key is a hash of these same values, so two tenants with one schedule would share one job. */
function ownRepeat(name: string, repeat: Repeat, jobId?: string | number): Repeat {
  return tenantIfAny() ? { ...repeat, key: ownId(repeatKey(name, repeat, jobId)) } : repeat;
}

function repeatKey(name: string, repeat: Repeat, jobId = repeat.jobId): string {
  const { key, pattern, cron, every, tz, endDate } = repeat;
  const identity = JSON.stringify([name, jobId, pattern ?? cron ?? every, tz, endDate && new Date(endDate)]);
  return key ?? createHash("sha256").update(identity).digest("hex").slice(0, 32);
}
