// The example in the bundles that take long to make. The fleet suite has esbuild's.
import { after, test } from "node:test";
import { Reeve } from "../../dist/index.js";
import { assertBundleIsolates } from "../bundles/check.mjs";
import { DevFleet } from "../support.mjs";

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

for (const bundler of ["webpack", "swc"] as const) {
  test(`the example keeps tenants apart when ${bundler} has minified it`, () => assertBundleIsolates(bundler, reeve));
}
