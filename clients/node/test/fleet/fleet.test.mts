// The example, and what the contract does not cover, against `reeve dev`.
import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { once } from "node:events";
import { readFile, rename, stat, writeFile } from "node:fs/promises";
import { type AddressInfo, connect, createServer } from "node:net";
import { join, resolve } from "node:path";
import { after, test, type TestContext } from "node:test";
import { createServer as createTlsServer } from "node:tls";
import { Client } from "pg";
import { certificates, newKey } from "../../dist/identity/certificates.js";
import { currentTenant, Management, Reeve, type ReeveOptions } from "../../dist/index.js";
import { tenantPrisma } from "../../dist/prisma.js";
import { RegistryBackend } from "../../dist/registry/backend.js";
import { PrismaClient } from "../../example/dist/generated/client.js";
import { DevFleet, http, PACKAGE, serve, until } from "../support.mjs";

process.env.REEVE_REGISTRY_ACCESS__CA_CHECK_INTERVAL_MS = "1000";
const fleet = await DevFleet.start(0);
Object.assign(process.env, fleet.env);
const management = new Management();
after(async () => {
  await management.close();
  await fleet.stop();
});
const create = (slug: string) =>
  management.createTenant({
    slug,
    region: "vn",
    channel: "app",
    domains: [`${slug}.example`],
    settings: { color: slug, beds: 0, beta: false },
  });
const [a, b] = await Promise.all([create("a"), create("b")]);

function client(t: TestContext, options: ReeveOptions = {}): Reeve {
  const reeve = new Reeve({ timeoutMs: 60_000, ...options });
  t.after(() => reeve.close());
  return reeve;
}

async function database(reeve: Reeve): Promise<string | undefined> {
  return (await reeve.pool().query<{ name: string }>("SELECT current_database() AS name")).rows[0]?.name;
}

test("the example serves hospitals by host name, from sign-up to deletion", async (t) => {
  const { child, url } = await serve(join(PACKAGE, "example/dist/main.js"), {});
  t.after(() => child.stop());
  const call = (path: string, slug: string, body?: object) => http(`${url}/${path}`, `${slug}.example`, { body });
  assert.equal((await call("health", "any")).body.status, "ok");
  assert.deepEqual((await call("hospital", "a")).body, { slug: "a", color: "a" });

  assert.equal((await call("patients", "c")).status, 404);
  assert.equal((await call("sign-up", "any", { slug: "c" })).body.state, "active");
  assert.equal((await call("sign-up", "any", { slug: "c" })).status, 400);
  for (const slug of ["a", "b", "c"]) {
    assert.deepEqual((await call("patients", slug)).body, []);
    assert.deepEqual((await call("patients", slug, { name: slug })).body, { id: 1, name: slug, patients: 1 });
  }
  const reader = async (slug: string) => {
    for (let i = 0; i < 30; i++) assert.equal((await call("patients/1", slug)).body.name, slug);
  };
  await Promise.all(["a", "b", "c"].map(reader));
  assert.deepEqual((await call("census", "any")).body, { a: 1, b: 1, c: 1 });

  await fleet.cli("tenant", "set", "c", "--setting", "color=red");
  await until(async () => assert.equal((await call("hospital", "c")).body.color, "red"));
  assert.equal((await management.suspendTenant("c", { reason: "unpaid" })).state, "suspended");
  await until(async () => assert.equal((await call("patients", "c")).status, 403));
  await management.resumeTenant("c");
  await until(async () => assert.equal((await call("patients", "c")).status, 200));
  await assert.rejects(management.deleteTenant("c", { confirm: "a" }), { reason: "CONFIRMATION_MISSING" });
  await management.deleteTenant("c", { confirm: "c", noBackup: true });
  assert.match(await fleet.cli("audit", "tail", "--shard", "c", "-o", "json"), /accepted no_backup/);
  await until(async () => assert.equal((await call("patients", "c")).status, 404));
  await fleet.cli("group", "fence", "vn-1", "--confirm", "vn-1");
  await until(async () => assert.equal((await call("patients", "a")).status, 503));
  await fleet.cli("group", "unfence", "vn-1");
  await until(async () => assert.equal((await call("patients", "a")).status, 200));
});

test("Prisma does not merge the queries of two tenants, and its transaction outlives a rotation", async (t) => {
  const reeve = client(t);
  const prisma = tenantPrisma(reeve, (adapter) => new PrismaClient({ adapter }), { maxClients: 1 });
  const patients = prisma.patient;
  await reeve.forEachTenant(({ slug }) => patients.create({ data: { id: 7, name: slug } }));
  const names = ["a", "b", "a", "b"];
  const found = await Promise.all(
    names.map((slug) => reeve.runAs(slug, () => patients.findUnique({ where: { id: 7 } }))),
  );
  assert.deepEqual(
    found.map((patient) => patient?.name),
    names,
  );
  assert.equal(
    await reeve.runAs("a", () =>
      prisma.$transaction([patients.count({ where: { id: 7 } })], { maxWait: 60_000 }).then(String),
    ),
    "1",
  );

  await reeve.runAs("a", () =>
    prisma.$transaction(
      async (transaction) => {
        const find = () => transaction.patient.findUnique({ where: { id: 7 } });
        await assert.rejects(reeve.runAs("b", find), { reason: "WRONG_TENANT" });
        assert.equal((await find())?.name, "a");
      },
      { maxWait: 60_000, timeout: 60_000 },
    ),
  );

  const role = async (on: Pick<PrismaClient, "$queryRaw">) =>
    (await on.$queryRaw<{ name: string }[]>`SELECT session_user::text AS name`)[0]?.name;
  let rotation: Promise<string> | undefined;
  await reeve.runAs("a", () =>
    prisma.$transaction(
      async (transaction) => {
        rotation = fleet.cli("secret", "rotate", "a");
        await until(async () => assert.equal(await role(prisma), `${a.id}_b`));
        assert.equal(await role(transaction), `${a.id}_a`);
      },
      { maxWait: 60_000, timeout: 300_000 },
    ),
  );
  await rotation;
});

test("tenants share one budget, which PG variables cannot redirect, and idle connections are closed", async (t) => {
  const redirects = {
    PGHOST: "/none",
    PGPORT: "1",
    PGDATABASE: b.id,
    PGSSLMODE: "disable",
    PGOPTIONS: "-c search_path=other",
  };
  Object.assign(process.env, redirects);
  const restore = () => Object.keys(redirects).forEach((name) => Reflect.deleteProperty(process.env, name));
  t.after(restore);
  const reeve = client(t, { maxConnections: 1, idleTimeoutMs: 200 });
  const tenants = [a, b, a, b, a];
  assert.deepEqual(
    await Promise.all(tenants.map(({ slug }) => reeve.runAs(slug, () => database(reeve)))),
    tenants.map(({ id }) => id),
  );
  const tenant = await reeve.resolve("a.example");
  assert.deepEqual(tenant.settings, { color: "a", beds: 0, beta: false });
  const pool = reeve.pool({ tenant, read: true });
  const abandoned = await pool.connect();
  restore();
  await abandoned.query(`BEGIN; INSERT INTO "Patient" VALUES (99, 'uncommitted')`);
  const sessions = `SELECT count(*) FROM pg_stat_activity WHERE application_name ~ '^reeve-[0-9a-f]{16}$'`;
  assert.equal(await fleet.sql(sessions), "1");
  abandoned.release();
  assert.equal((await pool.query(`SELECT FROM "Patient" WHERE id = 99`)).rowCount, 0);
  const inCallback = await reeve.runAs(
    "b",
    () => new Promise((done) => pool.query("SELECT 1", () => done(currentTenant().slug))),
  );
  assert.equal(inCallback, "b");
  await until(async () => assert.deepEqual([await fleet.sql(sessions), reeve.health().connections.open], ["0", 0]));
});

test("a suspension ends a running query, and Prisma passes the reason on", async (t) => {
  const reeve = client(t);
  const prisma = tenantPrisma(reeve, (adapter) => new PrismaClient({ adapter }));
  await reeve.runAs("b", async () => {
    const connection = await reeve.pool().connect();
    const running = assert.rejects(connection.query("SELECT pg_sleep(600)"));
    await management.suspendTenant("b");
    await running;
    connection.release();
    await until(() => assert.rejects(prisma.patient.count(), { name: "ReeveError", status: 403 }));
  });
  await management.resumeTenant("b");
});

test("processes enroll once from a join token, and start again without it", async (t) => {
  const [file, identity] = [join(fleet.folder, "token"), join(fleet.folder, "identity")];
  await fleet.cli("cluster", "join-token", "--role=service", "--name=kiosk", "--tenant=a", "--out", file);
  const joinToken = (await readFile(file, "utf8")).trim();
  const foreign = joinToken.slice(0, -64) + "0".repeat(64);
  await assert.rejects(client(t, { identity, joinToken: foreign }).ready(), /belongs to another cluster/);
  await Promise.all([client(t, { identity, joinToken }).ready(), client(t, { identity, joinToken }).ready()]);
  await assert.rejects(client(t, { identity: `${identity}-2`, joinToken }).ready(), /TOKEN_USED/);
  const key = join(identity, "client.key");
  assert.equal((await stat(key)).mode & 0o777, 0o600);

  // A renewal that stopped between its two renames.
  await rename(key, `${key}.next`);
  await writeFile(key, newKey());
  const reeve = client(t, { identity, logger: { warn: () => undefined } });
  assert.equal(await reeve.runAs("a", () => database(reeve)), a.id);
  await assert.rejects(reeve.resolve("b"), { status: 404 });
  const asService = new Management({ identity });
  t.after(() => asService.close());
  await assert.rejects(asService.suspendTenant("a"), { reason: "PERMISSION_DENIED" });

  const id =
    /spiffe:[^,]+/.exec(new X509Certificate(await readFile(join(identity, "client.crt"))).subjectAltName ?? "")?.[0] ??
    "";
  const version = async () => /"version": (\d+)/.exec(await fleet.cli("secret", "age", "a", "-o", "json"))?.[1];
  const before = await version();
  await fleet.cli("principal", "revoke", id, "--confirm", id);
  await until(() => assert.rejects(reeve.resolve("a"), { reason: "REGISTRY_REFUSED" }));
  assert.equal(reeve.health().status, "down");
  // The password that the service has read is replaced.
  await until(async () => assert.notEqual(await version(), before));
});

test("a database under another host name, and a registry with a database's certificate, are refused", async (t) => {
  const backend = new RegistryBackend({}, 60_000);
  t.after(() => backend.close());
  const resolution = await backend.find("slug:a", { at: Infinity });
  const detour = createServer((from) => {
    const to = connect(resolution.write);
    from
      .on("error", () => to.destroy())
      .pipe(to.on("error", () => from.destroy()))
      .pipe(from);
  });
  t.after(() => detour.close());
  await once(detour.listen(0, "127.0.0.2"), "listening");
  const login = backend.login(resolution, Infinity);
  const config = await login.config({ host: "127.0.0.2", port: (detour.address() as AddressInfo).port });
  await assert.rejects(new Client(config).connect(), { code: "ERR_TLS_CERT_ALTNAME_INVALID" });
  login.release();

  const data = await fleet.sql("SHOW data_directory");
  const file = async (setting: string) => readFile(resolve(data, await fleet.sql(`SHOW ${setting}`)));
  const impostor = createTlsServer(
    { key: await file("ssl_key_file"), cert: await file("ssl_cert_file"), ALPNProtocols: ["h2"] },
    (socket) => socket.on("error", () => undefined).resume(),
  );
  t.after(() => impostor.close());
  await once(impostor.listen(0, "127.0.0.1"), "listening");
  const misled = client(t, {
    nodes: `127.0.0.1:${(impostor.address() as AddressInfo).port}`,
    logger: { warn: () => undefined },
  });
  await until(() => assert.match(misled.health().problem ?? "", /not a registry node/));
});

test("a service follows a rotation of the CA", async (t) => {
  const [file, identity] = [join(fleet.folder, "lab.token"), join(fleet.folder, "lab")];
  await fleet.cli("cluster", "join-token", "--role=service", "--name=lab", "--out", file);
  const reeve = client(t, { identity, joinToken: await readFile(file, "utf8"), idleTimeoutMs: 1 });
  await reeve.ready();
  const roots = async () =>
    certificates(await readFile(join(identity, "root.crt"), "utf8")).map((root) => root.fingerprint256);
  const [old] = await roots();
  // A step is refused until every principal has caught up with the one before it.
  for (const step of ["start", "switch", "finish"]) {
    await until(() => fleet.cli("ca", "rotate", step));
    assert.equal(await reeve.runAs("a", () => database(reeve)), a.id);
  }
  await until(async () =>
    assert.deepEqual(
      (await roots()).map((root) => root === old),
      [false],
    ),
  );
  assert.equal(await reeve.runAs("b", () => database(reeve)), b.id);
});
