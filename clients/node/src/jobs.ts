// What Bull and BullMQ have in common: a job records its tenant, and its id begins with the tenant's.
import { tenantIfAny, withoutTenant } from "./context";
import { wrapMethod } from "./methods";
import type { Reeve } from "./reeve";

export interface JobOptions {
  reeveTenant?: string;
  jobId?: string | number;
  deduplication?: { id: string };
  /** The name of `deduplication` in Bull and BullMQ 5. */
  debounce?: { id: string };
  repeat?: Repeat;
}

/** What identifies a repeatable job of Bull or BullMQ 5, together with its name. */
export interface Repeat {
  key?: string;
  jobId?: string | number;
  pattern?: string;
  cron?: string;
  every?: number;
  tz?: string;
  endDate?: Date | string | number;
}

/** A job, a scheduler's template, or a node of a flow. */
export interface JobLike {
  id?: string;
  opts?: JobOptions | undefined;
  children?: JobLike[];
}

/** The queues and flow producers that keep tenants apart. */
export const tenantQueues = new WeakSet<object>();

/** The id of the tenant that added the job. */
export function jobTenant(job: { opts: object }): string | undefined {
  return (job.opts as JobOptions).reeveTenant;
}

/** Runs each job as the tenant that added it. A job that was added without a tenant has none. */
export function tenantProcessor<Job extends { opts: object }, Rest extends unknown[], Result>(
  reeve: Pick<Reeve, "runAs">,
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

/** Hides other tenants' jobs from `getJob`, `getJobs` and the given methods, which take a job's id. */
export function hideOtherJobs(queue: object, methodsWithId: string[]): void {
  wrapMethod(queue, "getJob", async (get, id: string | number) => {
    const job = (await get(id)) as JobLike | null | undefined;
    if (job && isVisible(job)) return job;
    return ownId(id) === id ? job && undefined : get(ownId(id));
  });
  wrapMethod(queue, "getJobs", async (get, ...args) => ((await get(...args)) as JobLike[]).filter(isVisible));
  const { getJob } = queue as { getJob: (id: string) => Promise<JobLike | null | undefined> };
  for (const name of methodsWithId) {
    wrapMethod(queue, name, async (call, id: string, ...rest) => call((await getJob(id))?.id ?? ownId(id), ...rest));
  }
}

export function ownJob(job: JobLike): JobLike {
  return { ...job, opts: ownOptions(job.opts), ...(job.children && { children: job.children.map(ownJob) }) };
}

export function ownOptions(options: JobOptions | undefined): JobOptions | undefined {
  const tenant = tenantIfAny();
  if (!tenant) return options;
  const { jobId, deduplication, debounce } = options ?? {};
  return {
    ...options,
    reeveTenant: tenant.id,
    ...((jobId === 0 || jobId) && { jobId: ownId(jobId) }),
    ...(deduplication && { deduplication: { ...deduplication, id: ownId(deduplication.id) } }),
    ...(debounce && { debounce: { ...debounce, id: ownId(debounce.id) } }),
  };
}

/** A queue drops a job whose id exists, and two tenants both have a patient 1. BullMQ allows no colon in an id. */
export function ownId<Id extends string | number>(id: Id): Id | string {
  const tenant = tenantIfAny();
  return !tenant || String(id).startsWith(`${tenant.id}-`) ? id : `${tenant.id}-${id}`;
}

export function isVisible(job: JobLike | null | undefined): boolean {
  const [tenant, owner] = [tenantIfAny(), job?.opts?.reeveTenant];
  return !tenant || owner === undefined || owner === tenant.id;
}
