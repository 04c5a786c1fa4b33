// Queues and workers that the application makes itself, and passes to no wrapper.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Test } from "@nestjs/testing";
import Bull from "bull";
import { FlowProducer, type JobsOptions, Queue, Worker } from "bullmq";
import { Reeve } from "../../dist/index.js";
import { ReeveModule } from "../../dist/nestjs.js";
import { FakeReeve } from "../../dist/testing.js";
import { PACKAGE, run, startRedis, until, who } from "../support.mjs";

const redis = await startRedis();
after(redis.stop);
const connection = { path: redis.path };

class Counting extends Queue {
  calls = 0;

  override add(name: string, data: unknown, options?: JobsOptions) {
    this.calls++;
    return super.add(name, data, options);
  }
}

// As in a file that is imported before the client is made.
const scans = new Counting("scans", { connection });
const letters = new Bull("letters", { redis: connection });
const written: string[] = [];
void letters.process(() => Promise.resolve(written.push(who())));
const reeve = new FakeReeve({ tenants: [{ slug: "a" }, { slug: "b" }] });

test("BullMQ's jobs carry their tenant, whichever tenant made the worker", async (t) => {
  const [ran, completed] = [[] as string[], [] as string[]];
  const run = () => Promise.resolve(ran.push(who()));
  const worker = await reeve.runAs("a", () => new Worker("scans", run, { connection }));
  worker.on("completed", () => completed.push(who()));
  const flows = new FlowProducer({ connection });
  t.after(() => Promise.all([worker.close(), scans.close(), flows.close()]));
  for (const slug of ["a", "b"]) await reeve.runAs(slug, () => scans.add("scan", {}, { jobId: "patient-1" }));
  await reeve.runAs("b", () => flows.add({ name: "flow", queueName: "scans" }));
  await scans.add("last", {});
  await until(async () => assert.equal(await scans.count(), 0));
  await worker.close();
  assert.deepEqual(ran, ["a", "b", "b", "none"]);
  await until(() => assert.deepEqual(completed.toSorted(), ran));
  assert.equal(scans.calls, 3);
});

test("Bull's jobs carry their tenant", async (t) => {
  const producer = new Bull("letters", { redis: connection });
  t.after(() => Promise.all([producer.close(), letters.close()]));
  for (const slug of ["a", "b"]) await reeve.runAs(slug, () => producer.add({}, { jobId: "patient-1" }));
  await producer.add({});
  await until(() => assert.ok(written.includes("none")));
  assert.deepEqual(written, ["a", "b", "none"]);
});

test("under `reeve rollout exec`, no worker takes a job, even one that starts before the package loads", async (t) => {
  const queues = [new Queue("migrating", { connection }), new Bull("migrating-bull", { redis: connection })] as const;
  t.after(() => Promise.all(queues.map((queue) => queue.close())));
  await reeve.runAs("a", () => Promise.all([queues[0].add("bill", {}), queues[1].add({})]));
  const script = `
    const connection = ${JSON.stringify(connection)};
    const take = async () => console.log("took a job");
    const start = () => {
      const bull = new (require("bull"))("migrating-bull", { redis: connection });
      bull.process(take);
      return [bull, new (require("bullmq").Worker)("migrating", take, { connection })];
    };
    const workers = start();
    require("./dist/index.js");
    workers.push(...start());
    (async () => {
      while (workers.some((one) => one.isPaused && !one.process && !one.isPaused())) await require("timers/promises").setTimeout(10);
      await Promise.all(workers.map((one) => one.isReady?.()));
      await require("timers/promises").setTimeout(300);
      await Promise.all(workers.map((one) => one.close()));
    })();`;
  const env = { REEVE_EXEC_TENANT: "b", DATABASE_URL: "postgresql://t_0123456789ab_mig:p@127.0.0.1:1/t_0123456789ab" };
  const { stdout } = await run(process.execPath, ["-e", script], { env, cwd: PACKAGE, timeout: 30_000 });
  assert.equal(stdout, "");
  assert.deepEqual(await Promise.all(queues.map((queue) => queue.getWaitingCount())), [1, 1]);
});

test("with bullmq: false, a worker has no tenant, whichever tenant made it", async (t) => {
  const module = await Test.createTestingModule({ imports: [ReeveModule.forRoot({ bullmq: false })] })
    .overrideProvider(Reeve)
    .useValue(reeve)
    .compile();
  const ran: string[] = [];
  const queue = new Queue("off", { connection });
  const worker = await reeve.runAs(
    "a",
    () => new Worker("off", () => Promise.resolve(ran.push(who())), { connection }),
  );
  t.after(() => Promise.all([worker.close(), queue.close(), module.close()]));
  const { id } = await reeve.runAs("b", () => queue.add("scan", {}, { jobId: "patient-1" }));
  await until(() => assert.equal(ran.length, 1));
  assert.deepEqual([id, ran], ["patient-1", ["none"]]);
});
