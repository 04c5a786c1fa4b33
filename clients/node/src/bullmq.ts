// Carries the tenant from the code that adds a BullMQ job to the worker that runs it.
import { createHash } from "node:crypto";
import { tenantIfAny, withoutTenant } from "./context";
import { wrapMethod } from "./methods";
import type { Reeve } from "./reeve";

interface Options {
  reeveTenant?: string;
  jobId?: string;
  deduplication?: { id: string };
  /** BullMQ 5's other name for `deduplication`. */
  debounce?: { id: string };
  repeat?: Repeat;
}

/** What identifies a repeatable job of BullMQ 5, together with its name. */
interface Repeat {
  key?: string;
  jobId?: string;
  pattern?: string;
  cron?: string;
  every?: number;
  tz?: string;
  endDate?: Date | string | number;
}

/** A job, a scheduler's template, or a node of a flow. */
interface JobLike {
  id?: string;
  opts?: Options | undefined;
  children?: JobLike[];
}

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

const changed = new WeakSet<object>();

/** The id of the tenant that added the job. */
export function jobTenant(job: { opts: object }): string | undefined {
  return (job.opts as Options).reeveTenant;
}

/** Runs each job as the tenant that added it. A job that was added without a tenant has none. */
export function tenantProcessor<Job extends { opts: object }, Rest extends unknown[], Result>(
  reeve: Reeve,
  processor: (job: Job, ...rest: Rest) => Result,
): (job: Job, ...rest: Rest) => Promise<Awaited<Result>> {
  const run = async (job: Job, ...rest: Rest): Promise<Awaited<Result>> => {
    const id = jobTenant(job);
    if (id === undefined) return await withoutTenant(() => processor(job, ...rest));
    return await reeve.runAs({ id }, () => processor(job, ...rest));
  };
  // BullMQ passes its abort signal only to a processor that declares three parameters.
  return Object.defineProperty(run, "length", { value: processor.length });
}

/** Makes a `Queue` record the current tenant in its jobs, keep tenants' ids apart, and hide other tenants' jobs. */
export function tenantQueue<Queue extends { upsertJobScheduler: unknown }>(queue: Queue): Queue {
  if (changed.has(queue)) return queue;
  changed.add(queue);
  wrapMethod(queue, "add", (add, name: string, data: unknown, opts?: Options) =>
    add(name, data, ownOptions(opts?.repeat ? { ...opts, repeat: ownRepeat(name, opts.repeat, opts.jobId) } : opts)),
  );
  wrapMethod(queue, "removeRepeatable", (remove, name: string, repeat: Repeat, jobId?: string) =>
    remove(name, ownRepeat(name, repeat, jobId), jobId),
  );
  wrapMethod(queue, "addBulk", (add, jobs: JobLike[]) => add(jobs.map(ownJob)));
  wrapMethod(queue, "upsertJobScheduler", (upsert, id: string, repeat: unknown, template: JobLike = {}) =>
    // BullMQ names the jobs after the scheduler by default.
    upsert(ownId(id), repeat, { name: id, ...ownJob(template) }),
  );
  for (const name of KEYED_METHODS) {
    wrapMethod(queue, name, (call, id: string) => call(ownId(id)));
  }
  wrapMethod(queue, "getJob", async (get, id: string) => {
    const job = ((await get(id)) ?? undefined) as JobLike | undefined;
    return job && isVisible(job) ? job : ownId(id) === id ? undefined : get(ownId(id));
  });
  wrapMethod(queue, "getJobs", async (get, ...args) => ((await get(...args)) as JobLike[]).filter(isVisible));
  const { getJob } = queue as unknown as { getJob: (id: string) => Promise<JobLike | undefined> };
  for (const name of ["remove", "getJobState", "getJobLogs", "addJobLog", "getDependencies", "updateJobProgress"]) {
    wrapMethod(queue, name, async (call, id: string, ...rest) => call((await getJob(id))?.id ?? ownId(id), ...rest));
  }
  return queue;
}

/** Makes a `FlowProducer` record the current tenant in every job of a flow, and hide other tenants' flows. */
export function tenantFlows<Producer extends { getFlow: unknown }>(producer: Producer): Producer {
  if (changed.has(producer)) return producer;
  changed.add(producer);
  wrapMethod(producer, "add", (add, flow: JobLike, ...rest) => add(ownJob(flow), ...rest));
  wrapMethod(producer, "addBulk", (add, flows: JobLike[]) => add(flows.map(ownJob)));
  wrapMethod(producer, "getFlow", async (get, query: { id: string }) => {
    const flow = (await get(query)) as { job: JobLike } | undefined;
    if (flow && isVisible(flow.job)) return flow;
    return ownId(query.id) === query.id ? undefined : get({ ...query, id: ownId(query.id) });
  });
  return producer;
}

function ownJob(job: JobLike): JobLike {
  return { ...job, opts: ownOptions(job.opts), ...(job.children && { children: job.children.map(ownJob) }) };
}

function ownOptions(options: Options | undefined): Options | undefined {
  const tenant = tenantIfAny();
  if (!tenant) return options;
  const { jobId, deduplication, debounce } = options ?? {};
  return {
    ...options,
    reeveTenant: tenant.id,
    ...(jobId && { jobId: ownId(jobId) }),
    ...(deduplication && { deduplication: { ...deduplication, id: ownId(deduplication.id) } }),
    ...(debounce && { debounce: { ...debounce, id: ownId(debounce.id) } }),
  };
}

/** BullMQ's default key is a hash of these same values, so two tenants with one schedule would share one job. */
function ownRepeat(name: string, repeat: Repeat, jobId = repeat.jobId): Repeat {
  if (!tenantIfAny()) return repeat;
  const { key, pattern, cron, every, tz, endDate } = repeat;
  const identity = JSON.stringify([name, jobId, pattern ?? cron ?? every, tz, endDate && new Date(endDate)]);
  return { ...repeat, key: ownId(key ?? createHash("sha256").update(identity).digest("hex").slice(0, 32)) };
}

/** BullMQ drops a job whose id exists, and two tenants both have a patient 1. It allows no colon in an id. */
function ownId(id: string): string {
  const tenant = tenantIfAny();
  return !tenant || id.startsWith(`${tenant.id}-`) ? id : `${tenant.id}-${id}`;
}

function isVisible(job: JobLike | undefined): boolean {
  const [tenant, owner] = [tenantIfAny(), job?.opts?.reeveTenant];
  return !tenant || owner === undefined || owner === tenant.id;
}
