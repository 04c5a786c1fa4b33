// A user's tests, which both Jest and Vitest run. DATABASE_URLS names two databases.
import assert from "node:assert/strict";
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import express from "express";
import type * as vitest from "vitest";
import { tenantMiddleware } from "../../dist/express.js";
import { currentTenant, Reeve } from "../../dist/index.js";
import { tenantPrisma } from "../../dist/prisma.js";
import { assertNoLeaks, FakeReeve, LeakError } from "../../dist/testing.js";
import { PrismaClient } from "../../example/dist/generated/client.js";

const globals = globalThis as unknown as typeof vitest;
const { test } = globals;
const mocks = (import.meta as { jest?: typeof vitest.vi }).jest ?? globals.vi;

test("spies replace and restore Prisma's methods", async () => {
  const reeve = new Reeve();
  const prisma = tenantPrisma(reeve, (adapter) => new PrismaClient({ adapter }));
  assert.equal(currentTenant().slug, "test");
  for (const count of [1, 2]) {
    mocks.spyOn(prisma.patient, "count").mockResolvedValue(count);
    mocks.spyOn(prisma, "$executeRaw").mockResolvedValue(count);
    assert.deepEqual([await prisma.patient.count(), await prisma.$executeRaw`SELECT 1`], [count, count]);
    mocks.restoreAllMocks();
    await assert.rejects(async () => prisma.patient.count(), /has no databaseUrl/);
    await assert.rejects(async () => prisma.$executeRaw`SELECT 1`, /has no databaseUrl/);
  }
  await reeve.close();
}, 60_000);

test("the leak check passes a sound route, and fails one that remembers its result", async () => {
  const urls = process.env.DATABASE_URLS?.split(" ") ?? [];
  const tenants = urls.map((databaseUrl, at) => ({ slug: `t${at}`, domains: [`t${at}.example`], databaseUrl }));
  const reeve = new FakeReeve({ tenants, timeoutMs: 60_000 });
  const prisma = tenantPrisma(reeve, (adapter) => new PrismaClient({ adapter }));
  let remembered: unknown;
  const server = express()
    .use(tenantMiddleware(reeve))
    .get("/sound", async (_, response) => response.json(await prisma.patient.findMany()))
    .get("/leaky", async (_, response) => response.json((remembered ??= await prisma.patient.findMany())))
    .listen(0, "127.0.0.1");
  await once(server, "listening");
  const check = (path: string) =>
    assertNoLeaks({
      reeve,
      url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
      tenants: ["t0.example", "t1.example"],
      plant: (name) => prisma.patient.create({ data: { name } }),
      requests: [path],
      repeat: 2,
    });
  try {
    await check("/sound");
    await assert.rejects(check("/leaky"), LeakError);
  } finally {
    server.close();
    await reeve.close();
  }
}, 120_000);
