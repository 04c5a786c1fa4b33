// What a deployment does to an application: it minifies it, and runs its migrations for each tenant.
import assert from "node:assert/strict";
import { join } from "node:path";
import { after, test } from "node:test";
import Bull from "bull";
import { Queue } from "bullmq";
import { jobTenant } from "../../dist/bull.js";
import { Reeve } from "../../dist/index.js";
import { assertBundleIsolates } from "../bundles/check.mjs";
import { DevFleet, PACKAGE, startRedis } from "../support.mjs";

const fleet = await DevFleet.start(0);
Object.assign(process.env, fleet.env);
for (const slug of ["a", "b"]) {
  await fleet.cli("tenant", "create", slug, "--region=vn", "--channel=app", `--domain=${slug}.example`);
}
const reeve = new Reeve({ timeoutMs: 60_000 });
after(async () => {
  await reeve.close();
  await fleet.stop();
});

for (const bundler of ["esbuild", "webpack", "swc"] as const) {
  test(`the example keeps tenants apart when ${bundler} has minified it`, () => assertBundleIsolates(bundler, reeve));
}

test("a script under `reeve rollout exec` runs as the tenant whose database it changes", async (t) => {
  const redis = await startRedis();
  const [letters, scans] = [
    new Bull("letters", { redis: { path: redis.path } }),
    new Queue("scans", { connection: { path: redis.path } }),
  ];
  t.after(() => Promise.all([letters.close(), scans.close()]).then(redis.stop));
  await Promise.all([letters.add({}), scans.add("scan", {})]);
  const exec = (version: string, ...env: string[]) => {
    const seed = [process.execPath, join(PACKAGE, "test/install/seed.mjs"), version, redis.path];
    return fleet.cli("rollout", "exec", "seeded", "--name", version, "--", "env", ...env, ...seed);
  };
  await exec("1", "REEVE_NODES=");
  const slugs = ["c", "d"];
  for (const slug of slugs) await fleet.cli("tenant", "create", slug, "--region=vn", "--channel=seeded");
  await exec("2");
  for (const slug of slugs) {
    await reeve.runAs(slug, async ({ id }) => {
      assert.deepEqual(
        (await reeve.pool().query<{ name: string }>(`SELECT name FROM "Patient" ORDER BY id`)).rows.map(
          ({ name }) => name,
        ),
        ["1: template, key t_000000000000:k", `2: ${slug}, key ${id}:k`, "region vn, none outside, a is reachable"],
      );
    });
  }
  // The script added one job to each queue as each tenant and in both builds of each template, and took none.
  const owners = [undefined, ...Array<string>(4).fill("t_000000000000")];
  for (const slug of slugs) owners.push((await reeve.resolve(slug)).id);
  for (const jobs of [await letters.getWaiting(), await scans.getWaiting()]) {
    assert.deepEqual(jobs.map(jobTenant).toSorted(), owners.toSorted());
  }
});
