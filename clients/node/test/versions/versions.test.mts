// Runs the package with other versions of NestJS, Prisma and Node than the pinned ones.
import assert from "node:assert/strict";
import { cp, mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { PACKAGE, REPOSITORY, run } from "../support.mjs";

const nest = (version: string, ...names: string[]) => names.map((name) => `@nestjs/${name}@${version}`);
const FRAMEWORK = ["common", "core", "microservices", "testing", "websockets"];
const PLATFORMS = ["express", "fastify", "socket.io", "ws"].map((name) => `platform-${name}`);
const NEST_10 = [
  ...nest("10.4.22", ...FRAMEWORK, ...PLATFORMS),
  ...nest("12.2.2", "apollo", "graphql"),
  ...nest("10.2.3", "bull", "bullmq"),
  ...nest("3.1.3", "cache-manager"),
  ...nest("10.2.8", "cqrs"),
  ...nest("10.2.0", "jwt"),
  ...nest("10.0.3", "passport"),
  ...nest("10.3.0", "terminus"),
  ...nest("6.8.0", "throttler"),
  "@apollo/server@4",
  "@apollo/server-plugin-response-cache@4",
  "@fastify/cookie@9",
  "@fastify/secure-session@7",
  "@fastify/session@10",
  "bullmq@5.81.6",
];
const NEST_11 = [
  ...nest("11.2.6", ...FRAMEWORK, ...PLATFORMS),
  ...nest("13.4.5", "apollo", "graphql"),
  ...nest("11.0.5", "bull", "bullmq", "passport"),
  ...nest("3.1.3", "cache-manager"),
  ...nest("11.0.3", "cqrs"),
  ...nest("11.0.2", "jwt"),
  ...nest("6.8.0", "throttler"),
  "bullmq@5.81.6",
];
// The pinned versions of these libraries need Node 22.
const FOR_NODE_20 = ["graphile-worker@0.17.3", "iron-session@8.0.4", "keyv@5.6.0", "pg-boss@10.4.2"];
const PRISMA_6 = ["prisma", "@prisma/client", "@prisma/adapter-pg"].map((name) => `${name}@6.19.3`);
const PRISMA_8 = ["@prisma/orm-postgres@8.0.1"];
const ON_A_FLEET = ["fleet/fleet.test.mjs", "fleet/users.test.mjs"];

// Generating a client needs no engine, but Prisma would download them.
const env = {
  ...process.env,
  NODE_TEST_CONTEXT: undefined,
  CHECKPOINT_DISABLE: "1",
  PRISMA_SCHEMA_ENGINE_BINARY: "/bin/false",
  PRISMA_QUERY_ENGINE_LIBRARY: "/bin/false",
};

/** A copy of the built package that finds these libraries first, and the pinned ones in a folder further up. */
async function copyWith(t: TestContext, libraries: string[], ...options: string[]): Promise<string> {
  const cwd = await mkdtemp(join(PACKAGE, "../../versions-"));
  t.after(() => rm(cwd, { recursive: true }));
  await writeFile(join(cwd, "package.json"), "{}");
  const quietly = ["--ignore-scripts", "--no-audit", "--no-fund", "--prefer-offline"];
  if (libraries.length > 0) await run("npm", ["install", ...quietly, ...options, ...libraries], { cwd, env });
  await cp(PACKAGE, join(cwd, "client"), { recursive: true, verbatimSymlinks: true });
  return join(cwd, "client");
}

async function assertPasses(cwd: string, node: string, ...paths: string[]): Promise<void> {
  const program = (await run(join(REPOSITORY, "scripts/tools/tool.sh"), [node])).stdout.trim();
  const units = (await readdir(join(cwd, "test/unit"))).filter((name) => name.endsWith(".test.mjs"));
  const files = paths.flatMap((path) => (path === "unit" ? units.map((name) => `unit/${name}`) : path));
  const args = ["--test", "--test-concurrency=1", "--test-timeout=600000", "--test-reporter=spec", ...files];
  const { stdout } = await run(program, args, { cwd: join(cwd, "test"), env }).catch((error: unknown) =>
    assert.fail((error as { stdout: string }).stdout),
  );
  assert.match(stdout, /pass [1-9]/);
}

test("NestJS 10 and Prisma 6 on Node 20", async (t) => {
  const cwd = await copyWith(t, [...NEST_10, ...PRISMA_6, ...FOR_NODE_20], "--legacy-peer-deps");
  const example = { cwd: join(cwd, "example"), env };
  const path = join(example.cwd, "prisma/schema.prisma");
  const schema = (await readFile(path, "utf8"))
    .replace('provider = "postgresql"', '$&\nurl = env("DATABASE_URL")')
    .replace(/generator \w+ \{/, '$&\nengineType = "client"');
  await writeFile(path, schema);
  for (const folder of ["src/generated", "dist"]) await rm(join(example.cwd, folder), { recursive: true });
  await run(join(cwd, "../node_modules/.bin/prisma"), ["generate"], example);
  // The pinned TypeScript cannot write declarations for the client of Prisma 6.
  await run("tsc", ["--declaration", "false", "--target", "es2023"], example);
  await assertPasses(cwd, "node-20", "unit", ...ON_A_FLEET, "fleet/consumers.test.mjs");
});

test("NestJS 12 and Prisma 7 on Node 20", async (t) => {
  // sodium-native 5.3 crashes Node 20, and the pinned copy of secure-session would load that version.
  const sessions = ["@fastify/secure-session@8.4.2", "sodium-native@5.2.0"];
  await assertPasses(await copyWith(t, [...FOR_NODE_20, ...sessions]), "node-20", "unit", ...ON_A_FLEET);
});

test("NestJS 11 and Prisma 7 on Node 22", async (t) => {
  await assertPasses(await copyWith(t, NEST_11, "--legacy-peer-deps"), "node-22", "unit");
});

test("NestJS 12 and Prisma 7 on Node 24", async (t) => {
  await assertPasses(await copyWith(t, []), "node-24", "unit", ...ON_A_FLEET, "fleet/consumers.test.mjs");
});

test("Prisma 8 on Node 24", async (t) => {
  await assertPasses(await copyWith(t, PRISMA_8), "node-24", "versions/prisma-8.mjs");
});

test("cache-manager 5, which most applications on NestJS 10 use", async (t) => {
  const libraries = [...nest("10.4.22", "common", "core", "testing"), ...nest("2.3.0", "cache-manager")];
  const cwd = await copyWith(t, [...libraries, "cache-manager@5.7.6"], "--legacy-peer-deps");
  await assertPasses(cwd, "node-20", "versions/cache-manager-5.mjs");
});

test("NestJS 9 is refused", async (t) => {
  const cwd = await copyWith(t, nest("9.4.3", "common", "core"), "--legacy-peer-deps");
  const program = `require("./dist/nestjs.js").ReeveModule.forRoot()`;
  await assert.rejects(run(process.execPath, ["-e", program], { cwd }), /ReeveModule needs NestJS 10 or later/);
});
