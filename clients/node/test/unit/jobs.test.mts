// BullMQ jobs, through a real Redis.
import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { BullModule, getFlowProducerToken, getQueueToken, Processor, WorkerHost } from "@nestjs/bullmq";
import { Test } from "@nestjs/testing";
import { type FlowProducer, type Job, Queue } from "bullmq";
import { Queue as Queue5 } from "bullmq5";
import { jobTenant, tenantQueue } from "../../dist/bullmq.js";
import { Reeve } from "../../dist/index.js";
import { ReeveModule } from "../../dist/nestjs.js";
import { FakeReeve } from "../../dist/testing.js";
import { Child, until, who } from "../support.mjs";

const folder = await mkdtemp(join(tmpdir(), "reeve-redis-"));
const connection = { path: join(folder, "socket") };
const command = ["redis-server", "--port", "0", "--unixsocket", connection.path, "--save", "", "--dir", folder];
const redis = await Child.start(command, {}, "eady to accept connections");
const reeve = new FakeReeve({ tenants: [{ slug: "a" }, { slug: "b" }, { slug: "c" }] });
const ran: string[] = [];

@Processor("reminders", { concurrency: 4 })
class Reminders extends WorkerHost {
  process(job: Job) {
    return Promise.resolve(ran.push(`${job.name} as ${who()}`));
  }
}

// BullMQ comes first, so that NestJS would otherwise start its workers first.
const imports = [
  BullModule.forRoot({ connection }),
  BullModule.registerQueue({ name: "reminders" }),
  BullModule.registerFlowProducer({ name: "flows" }),
  ReeveModule.forRoot({ bullmq: true }),
];
const module = await Test.createTestingModule({ imports, providers: [Reminders] })
  .overrideProvider(Reeve)
  .useValue(reeve)
  .compile();
await module.init();
const queue = module.get<Queue>(getQueueToken("reminders"));
after(async () => {
  await module.close();
  await redis.stop();
  await rm(folder, { recursive: true });
});

test("each job runs as the tenant that added it, and equal ids of two tenants do not collide", async () => {
  const flows = module.get<FlowProducer>(getFlowProducerToken("flows"));
  const queueName = "reminders";
  for (const slug of ["a", "b"]) {
    await reeve.runAs(slug, async () => {
      await queue.add("single", {}, { jobId: "patient-1" });
      await queue.addBulk([{ name: "bulk", data: {}, opts: { deduplication: { id: "patient-1", ttl: 600_000 } } }]);
      await queue.upsertJobScheduler("scheduled", { every: 50, limit: 2 });
      await flows.add({ name: "parent", queueName, children: [{ name: "child", queueName }] });
    });
  }
  await queue.add("platform", {});
  const names = ["single", "bulk", "scheduled", "scheduled", "parent", "child"];
  const expected = [...names.flatMap((name) => [`${name} as a`, `${name} as b`]), "platform as none"];
  await until(() => assert.ok(ran.length >= expected.length));
  assert.deepEqual(ran.toSorted(), expected.toSorted());
});

test("a suspended tenant's job fails without running", async () => {
  const job = await reeve.runAs("c", () => queue.add("late", {}, { delay: 600_000 }));
  reeve.setTenant({ slug: "c", state: "suspended" });
  await job.promote();
  await until(async () => assert.equal((await queue.getJob(job.id ?? ""))?.failedReason, "tenant c is suspended"));
  assert.ok(!ran.includes("late as c"));
});

test("a tenant finds and removes only its own jobs", async (t) => {
  const exports = tenantQueue(new Queue("exports", { connection }));
  t.after(() => exports.close());
  const add = (jobId?: string) => reeve.runAs("a", () => exports.add("export", {}, { jobId }));
  const [numbered, named] = [await add(), await add("report")];
  assert.equal(jobTenant(named), (await reeve.resolve("a")).id);
  const ids = [numbered.id ?? "", named.id ?? "", "report"];
  const count = async () => {
    const found = await Promise.all(ids.map((id) => exports.getJob(id)));
    return [found.filter(Boolean).length, (await exports.getWaiting()).length];
  };
  assert.deepEqual(await reeve.runAs("b", count), [0, 0]);
  await reeve.runAs("b", () => Promise.all(ids.map((id) => exports.remove(id))));
  assert.deepEqual(await reeve.runAs("a", count), [3, 2]);
  await reeve.runAs("a", () => exports.remove("report"));
  assert.deepEqual(await reeve.runAs("a", count), [1, 1]);
});

test("a tenant finds only its own flows, also by the id that it gave", async (t) => {
  const [flows, queueName] = [module.get<FlowProducer>(getFlowProducerToken("flows")), "reports"];
  const reports = tenantQueue(new Queue(queueName, { connection }));
  t.after(() => reports.close());
  const flow = { name: "root", queueName, opts: { jobId: "root" }, children: [{ name: "part", queueName }] };
  const { job } = await reeve.runAs("a", () => flows.add(flow));
  for (const id of ["root", job.id ?? ""]) {
    const find = async () => [
      Boolean(await flows.getFlow({ id, queueName })),
      (await reports.getDependencies(id, "pending", 0, -1)).total,
      await reports.addJobLog(id, "read").then(Boolean, () => false),
    ];
    assert.deepEqual(await reeve.runAs("a", find), [true, 1, true]);
    assert.deepEqual(await reeve.runAs("b", find), [false, 0, false]);
  }
});

/* eslint-disable @typescript-eslint/no-deprecated -- applications on BullMQ 5 still use these */
test("each tenant has its own repeatable and debounced jobs of BullMQ 5", async (t) => {
  const daily = tenantQueue(new Queue5("daily", { connection }));
  t.after(() => daily.close());
  const repeat = { pattern: "0 0 29 2 *" };
  for (const slug of ["a", "b", "a"]) {
    await reeve.runAs(slug, async () => {
      await daily.add("plain", {}, { repeat });
      await daily.add("keyed", {}, { repeat: { ...repeat, key: "keyed" } });
      await daily.add("debounced", {}, { delay: 600_000, debounce: { id: "one" } });
    });
  }
  const names = async () => (await daily.getDelayed()).map(({ name }) => name).toSorted();
  await reeve.runAs("a", async () => {
    await daily.removeRepeatable("plain", repeat);
    assert.deepEqual(await names(), ["debounced", "keyed"]);
    for (const { key } of await daily.getRepeatableJobs()) await daily.removeRepeatableByKey(key);
    assert.deepEqual(await names(), ["debounced"]);
  });
  assert.deepEqual(await reeve.runAs("b", names), ["debounced", "keyed", "plain"]);
});
