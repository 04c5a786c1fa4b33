// Carries the tenant in the jobs of `@nestjs/bullmq` and `@nestjs/bull`.
import { tenantBull } from "../bull";
import { tenantFlows, tenantQueue } from "../bullmq";
import type { Selector } from "../claims";
import { tenantIfAny } from "../context";
import { ConfigError } from "../errors";
import { isUnderExec } from "../exec-tenant";
import { asTenant, callsOf, PROBES } from "../isolation/probe";
import { type Finding, unsupported } from "../isolation/report";
import { type JobLike, type JobOptions, tenantProcessor, tenantQueues } from "../jobs";
import { type Method, wrapMethod } from "../methods";
import type { Reeve } from "../reeve";
import type { Tenant } from "../tenant";
import { inProperty, offers, type Provided, withMethods } from "./providers";

export interface QueueOptions {
  /** Runs the jobs of `@nestjs/bullmq` as the tenant that added them. */
  bullmq?: boolean;
  /** The same for `@nestjs/bull`. Default: the value of `bullmq`. */
  bull?: boolean;
}

type Runner = Pick<Reeve, "runAs">;

export const BULL_METHODS = ["process", "addBulk", "getJobs"];
export const BULLMQ_METHODS = ["waitUntilReady", "addBulk"];
const NAME = "reeve-check";
const REMEDY = unsupported("a job loses its tenant, or two tenants get the same job id");

export function carryTenantInJobs(providers: Provided[], reeve: Reeve, options: QueueOptions): Finding[] {
  const { bullmq, bull = bullmq } = options;
  const bullQueues = withMethods(providers, ...BULL_METHODS);
  const producers = withMethods(providers, ...BULLMQ_METHODS);
  const decorators = inProperty(providers, "processorDecoratorService");
  const isOnlyBull = bullQueues.length > 0 && producers.length === 0;
  if (bullmq && decorators.length === 0 && !isOnlyBull) {
    throw new ConfigError("the option bullmq needs a queue from BullModule.registerQueue, and a recent @nestjs/bullmq");
  }
  if (options.bull && bullQueues.length === 0) {
    throw new ConfigError("the option bull needs a queue from BullModule.registerQueue of @nestjs/bull");
  }
  if (isUnderExec) stopWorkers(providers, bullQueues);
  const runner = withProbes(reeve);
  const remedy = "the workers of the option processors can run jobs without their tenant; use @Processor";
  const early: Finding[] = hasEarlyWorkers(providers) ? [{ name: "processors", state: "not protected", remedy }] : [];
  return [
    ...(bull ? bullQueues.map((queue) => protectBull(queue, runner)) : off("bull", bull, bullQueues)),
    ...(bullmq ? protectBullMq(producers, decorators, runner) : off("bullmq", bullmq, producers)),
    ...early,
  ];
}

function off(name: string, option: false | undefined, queues: object[]): Finding[] {
  const remedy = `tenants share job ids, and jobs run without a tenant; set the option ${name}: true`;
  const finding: Finding = option === false ? { name, state: "exempted" } : { name, state: "not protected", remedy };
  return queues.every((queue) => tenantQueues.has(queue)) ? [] : [finding];
}

function protectBull(instance: object, runner: Runner): Finding {
  const isByHand = tenantQueues.has(instance);
  const queue = tenantBull(runner, instance as Record<"process" | "add" | "setHandler", Method> & { handlers: object });
  const runsAsOwner = async () => {
    await callsOf(PROBES[0], () => queue.setHandler(NAME, tenantIfAny));
    const handler = Reflect.get(queue.handlers, NAME) as Method;
    Reflect.deleteProperty(queue.handlers, NAME);
    return restoresTenant(handler);
  };
  // A queue that the application protected looks its tenants up in the registry, which has no probe tenants.
  const holds = async () => (await addsOwnJob(queue)) && (isByHand || (await runsAsOwner()));
  return { name: "bull", holds, remedy: REMEDY };
}

function protectBullMq(producers: object[], decorators: object[], runner: Runner): Finding[] {
  const checks = producers.map((instance) => {
    const producer = instance as Record<"add" | "getFlow" | "upsertJobScheduler", Method>;
    if (!offers(producer, "getFlow")) return addsOwnJob.bind(undefined, tenantQueue(producer));
    tenantFlows(producer);
    const add = () => producer.add({ name: NAME, queueName: NAME, opts: { jobId: NAME } });
    return () => recordsTenant(add, ([flow]) => (flow as JobLike).opts);
  });
  for (const decorator of decorators as { decorate: (processor: Method) => Method }[]) {
    wrapMethod(decorator, "decorate", (decorate, processor: Method) => decorate(tenantProcessor(runner, processor)));
    checks.push(() => restoresTenant(decorator.decorate(tenantIfAny)));
  }
  return checks.map((holds) => ({ name: "bullmq", holds, remedy: REMEDY }));
}

/** A migration that starts the application's modules must not take other tenants' jobs from their queues. */
function stopWorkers(providers: Provided[], bullQueues: object[]): void {
  if (hasEarlyWorkers(providers)) {
    throw new ConfigError(
      "under `reeve rollout exec`, a queue's option processors would run other tenants' jobs as this one; use @Processor",
    );
  }
  for (const queue of bullQueues) void (queue as { pause: Method }).pause(true, true);
  for (const accessor of withMethods(providers, "getWorkerOptionsMetadata")) {
    wrapMethod(accessor, "getWorkerOptionsMetadata", (get, ...args) => ({
      ...(get(...args) as object),
      autorun: false,
    }));
  }
}

function hasEarlyWorkers(providers: Provided[]): boolean {
  const queueOptions = providers.filter(({ tokens }) => tokens.some((token) => /^Bull(MQ)?QueueOptions/.test(token)));
  return inProperty(queueOptions, "processors").some((processors) => Object.keys(processors).length > 0);
}

function withProbes(reeve: Reeve): Runner {
  return {
    async runAs<T>(selector: Selector, run: (tenant: Tenant) => T): Promise<Awaited<T>> {
      const probe = PROBES.find(({ id }) => id === (selector as { id?: string }).id);
      return await (probe ? asTenant(probe, () => run(probe)) : reeve.runAs(selector, run));
    },
  };
}

function addsOwnJob(queue: { add: Method }): Promise<boolean> {
  const add = () => queue.add(NAME, {}, { jobId: NAME });
  return recordsTenant(add, (args) => args[2] as JobOptions | undefined);
}

async function recordsTenant(add: () => unknown, optionsIn: (args: unknown[]) => JobOptions | undefined) {
  const [probe] = PROBES;
  const [call] = await callsOf(probe, add);
  const options = call && optionsIn(call.args);
  return options?.reeveTenant === probe.id && String(options.jobId).includes(probe.id);
}

/** The processor must return the current tenant. */
async function restoresTenant(processor: Method): Promise<boolean> {
  const [own, other] = PROBES;
  const job = { id: NAME, name: NAME, data: {}, opts: { reeveTenant: own.id } };
  return (await asTenant(other, () => processor(job))) === own;
}
