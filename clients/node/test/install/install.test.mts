// Installs the package outside the checkout, as its users do.
import assert from "node:assert/strict";
import { cp, mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import { after, test } from "node:test";
import { pathToFileURL } from "node:url";
import { DevFleet, http, PACKAGE, REPOSITORY, run, serve } from "../support.mjs";

const work = await mkdtemp(join(tmpdir(), "reeve-install-"));
after(() => rm(work, { recursive: true }));
const isSource = (path: string) => !["node_modules", "dist", "generated"].includes(basename(path));
// Generating a client needs no schema engine, but Prisma would download one.
const env = { ...process.env, PRISMA_SCHEMA_ENGINE_BINARY: "/bin/false", CHECKPOINT_DISABLE: "1" };
const install = (cwd: string, ...args: string[]) =>
  run("npm", ["install", "--no-audit", "--no-fund", "--prefer-offline", ...args], { cwd, env });

test("the example, built on the tarball, serves two tenants", async (t) => {
  const tarball = (await run(join(REPOSITORY, "scripts/clients/node.sh"), ["pack", work])).stdout.trim();
  const cwd = join(work, "hospital");
  await cp(join(PACKAGE, "example"), cwd, { recursive: true, filter: isSource });
  // The libraries' versions are the pinned ones; npm drops those that the example does not need.
  await cp(join(PACKAGE, "test/package-lock.json"), join(cwd, "package-lock.json"));
  await install(cwd, "--ignore-scripts", tarball);
  await run("npm", ["run", "build"], { cwd, env });
  const fleet = await DevFleet.start(0);
  t.after(() => fleet.stop());
  const { child, url } = await serve(join(cwd, "dist/main.js"), fleet.env);
  try {
    for (const slug of ["a", "b"]) {
      await fleet.cli("tenant", "create", slug, "--region=vn", "--channel=app", `--domain=${slug}.example`);
      assert.deepEqual((await http(`${url}/patients`, `${slug}.example`)).body, []);
      assert.equal((await http(`${url}/patients`, `${slug}.example`, { body: { name: slug } })).body.patients, 1);
    }
  } finally {
    await child.stop();
  }
});

test("from a git URL it works in ESM and CommonJS, without NestJS and Prisma", async () => {
  const [origin, cwd] = [join(work, "origin"), join(work, "service")];
  for (const path of ["package.json", ".gitignore", "clients/node", "proto/reeve"]) {
    await cp(join(REPOSITORY, path), join(origin, path), { recursive: true, filter: isSource });
  }
  const author = ["-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"];
  for (const args of [["init"], ["add", "."], [...author, "commit", "-m", "test"]])
    await run("git", args, { cwd: origin });
  await mkdir(cwd);
  await writeFile(join(cwd, "package.json"), "{}");
  await install(cwd, `git+${pathToFileURL(origin).href}`);
  const program = `
    import { createRequire } from "node:module";
    import { FakeReeve } from "@reeve/client/testing";
    import { tenantMiddleware } from "@reeve/client/express";
    const { currentTenant } = createRequire(import.meta.url)("@reeve/client");
    const reeve = new FakeReeve({ tenants: [{ slug: "a" }] });
    console.log(typeof tenantMiddleware(reeve), (await reeve.runAs("a", currentTenant)).slug);`;
  await writeFile(join(cwd, "main.mjs"), program);
  assert.equal((await run(process.execPath, ["main.mjs"], { cwd })).stdout, "function a\n");

  const typed = `import { Reeve } from "@reeve/client"; export const rows = new Reeve().pool().query("SELECT 1");`;
  for (const file of ["typed.mts", "typed.cts"]) await writeFile(join(cwd, file), typed);
  await run("tsc", ["--noEmit", "--strict", "--module", "nodenext", "typed.mts", "typed.cts"], { cwd });
});
