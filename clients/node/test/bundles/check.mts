// Bundles and minifies main.mts into a folder without libraries, and checks the result for leaks.
import assert from "node:assert/strict";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { build, type BuildOptions, type Plugin } from "esbuild";
import type { Reeve } from "../../dist/index.js";
import { assertNoLeaks, type TenantClient } from "../../dist/testing.js";
import { PACKAGE, serve, startRedis } from "../support.mjs";

const ENTRY = join(PACKAGE, "test/bundles/main.mjs");
/** NestJS and its modules load these only for features that the application does not use. */
const UNUSED = [
  "@apollo/federation",
  "@apollo/gateway",
  "@apollo/subgraph",
  "@as-integrations/fastify",
  "@mikro-orm/core",
  "@nestjs/axios",
  "@nestjs/microservices",
  "@nestjs/mongoose",
  "@nestjs/sequelize",
  "@nestjs/typeorm",
  "@nestjs/websockets",
  "bufferutil",
  "class-transformer",
  "class-validator",
  "fsevents",
  "pg-native",
  "ts-morph",
  "utf-8-validate",
];
/** The libraries that are CommonJS need these in an ES module. */
const COMMONJS = `import { createRequire as __createRequire } from "node:module";
  const require = __createRequire(import.meta.url), __dirname = import.meta.dirname;`;
const ESBUILD = {
  entryPoints: [ENTRY],
  bundle: true,
  platform: "node",
  format: "esm",
  external: UNUSED,
  banner: { js: COMMONJS },
  logLevel: "error",
} satisfies BuildOptions;

const bundlers = {
  esbuild: (outfile: string) => build({ ...ESBUILD, minify: true, outfile }),

  async webpack(outfile: string) {
    const { default: webpack } = await import("webpack");
    const isUnused = (request: string) => UNUSED.some((name) => `${request}/`.startsWith(`${name}/`));
    const compiler = webpack({
      mode: "production",
      target: "node20",
      entry: ENTRY,
      // Names are still shortened. The compressor of webpack 5.114 miscompiles a variable in @grpc/grpc-js.
      optimization: { minimizeOptions: { javascript: { compress: false } } },
      output: { path: join(outfile, ".."), filename: "main.mjs", module: true, asyncChunks: false },
      plugins: [new webpack.IgnorePlugin({ checkResource: isUnused })],
    });
    const stats = await promisify(compiler.run.bind(compiler))();
    assert.ok(stats && !stats.hasErrors(), stats?.toString("errors-only"));
  },

  /** SWC compiles the application and minifies the result. It has no bundler of its own for CommonJS libraries. */
  async swc(outfile: string) {
    const swc = await import("@swc/core");
    const jsc = {
      target: "es2022",
      parser: { syntax: "typescript", decorators: true },
      transform: { legacyDecorator: true, decoratorMetadata: true, useDefineForClassFields: false },
    } as const;
    const compile: Plugin = {
      name: "swc",
      setup(linker) {
        linker.onLoad({ filter: /example\/dist\/.*\.js$|bundles\/main\.mjs$/ }, async ({ path }) => {
          const source = path.replace("example/dist/", "example/src/").replace(/js$/, "ts");
          return { contents: (await swc.transformFile(source, { jsc })).code };
        });
      },
    };
    await build({ ...ESBUILD, plugins: [compile], outfile });
    const { code } = await swc.minify(await readFile(outfile, "utf8"), { module: true, mangle: { topLevel: true } });
    await writeFile(outfile, code);
  },
};

/** The fleet must have the tenants `a.example` and `b.example`, and its variables must be set. */
export async function assertBundleIsolates(bundler: keyof typeof bundlers, reeve: Reeve): Promise<void> {
  const folder = await mkdtemp(join(tmpdir(), "reeve-bundle-"));
  const redis = await startRedis();
  const stops = [() => rm(folder, { recursive: true }), redis.stop];
  try {
    await bundlers[bundler](join(folder, "main.mjs"));
    const { child, url } = await serve(join(folder, "main.mjs"), { REDIS_SOCKET: redis.path, NO_COLOR: "1" });
    stops.unshift(() => child.stop());
    assert.doesNotMatch(child.output, /is named \w*JwtService/);
    assert.deepEqual(/ {2}protected: (.*)/.exec(child.output)?.[1]?.split(", ").toSorted(), [
      "@apollo/server",
      "@nestjs/cache-manager",
      "@nestjs/cqrs",
      "@nestjs/graphql",
      "@nestjs/jwt",
      "@nestjs/throttler",
      "bull",
      "bullmq",
      "express",
      "interceptors",
      "passport-jwt",
      "prisma",
      "sessions",
    ]);
    const signIn = async (client: TenantClient) => {
      const { token } = (await client.send("/sign-in")).json as { token: string };
      return { authorization: `Bearer ${token}` };
    };
    await assertNoLeaks({
      reeve,
      url,
      tenants: ["a.example", "b.example"],
      plant: (mark) => reeve.pool().query(`INSERT INTO "Patient" (name) VALUES ($1)`, [mark]),
      signIn,
      requests: ["/patients", "/private", "/cached", "/letter", "/scan"],
      repeat: 2,
      timeoutMs: 60_000,
    });
  } finally {
    for (const stop of stops) await stop();
  }
}
