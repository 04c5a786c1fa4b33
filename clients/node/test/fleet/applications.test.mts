// Ordinary applications and the leak check, against a group with a standby.
import assert from "node:assert/strict";
import { once } from "node:events";
import { join } from "node:path";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { ApolloDriver } from "@nestjs/apollo";
import { CacheInterceptor, CacheModule } from "@nestjs/cache-manager";
import {
  Body,
  Controller,
  Get,
  Headers,
  Param,
  Post,
  Sse,
  UnauthorizedException,
  UseInterceptors,
} from "@nestjs/common";
import { Args, GraphQLModule, Resolver, Subscription } from "@nestjs/graphql";
import { Test } from "@nestjs/testing";
import { getRepositoryToken, TypeOrmModule } from "@nestjs/typeorm";
import { PubSub } from "graphql-subscriptions";
import pLimit from "p-limit";
import { map, Subject } from "rxjs";
import { Column, Entity, PrimaryGeneratedColumn, type Repository } from "typeorm";
import { bindTenant, Management, outageOf, Reeve, tenantKey } from "../../dist/index.js";
import { asSubscriber, ReeveModule, sameTenant } from "../../dist/nestjs.js";
import { assertNoLeaks, type LeakCheck, type TenantClient } from "../../dist/testing.js";
import { tenantTypeOrm } from "../../dist/typeorm.js";
import { PrismaClient } from "../../example/dist/generated/client.js";
import { graphqlClient } from "../graphql.mjs";
import { Child, DevFleet, http, PACKAGE, run, serve, until, who } from "../support.mjs";

const fleet = await DevFleet.start(0, "--members=2");
Object.assign(process.env, fleet.env);
const management = new Management();
const [a, b] = await Promise.all(
  ["a", "b"].map((slug) =>
    management.createTenant({ slug, region: "vn", channel: "app", domains: [`${slug}.example`] }),
  ),
);
await management.close();
await fleet.sql(
  `ALTER DATABASE ${b.id} SET TimeZone = 'Asia/Ho_Chi_Minh'; ALTER DATABASE ${b.id} SET DateStyle = 'SQL, DMY'`,
);

@Entity("Patient")
class Patient {
  @PrimaryGeneratedColumn() id!: number;
  @Column() name!: string;
}

/** A cache that the module does not know, so that the stock interceptor behaves as it does without the module. */
class UnsplitCache extends CacheInterceptor {
  private readonly values = new Map<string, unknown>();
  protected override cacheManager = this.values;
}

const limit = pLimit(1);
const pubSub = new PubSub();
const admissions = new Subject<string>();
let subscribers = 0;

@Controller()
class Routes {
  constructor(private readonly prisma: PrismaClient) {}

  private readonly list = () => this.prisma.patient.findMany();

  @Get("cached")
  @UseInterceptors(CacheInterceptor)
  cached() {
    return this.list();
  }

  @Get("unsplit")
  @UseInterceptors(UnsplitCache)
  unsplit() {
    return this.list();
  }

  @Get("queued/:how")
  queued(@Param("how") how: string) {
    const task = () => sleep(5).then(this.list);
    return limit(how === "bound" ? bindTenant(task) : task);
  }

  @Post("queued")
  async admitLater(@Body("name") name: string) {
    await limit(() => sleep(5).then(() => this.prisma.patient.create({ data: { name } })));
  }

  @Post("publish")
  async publish(@Body("name") name: string) {
    for (const topic of ["admitted", tenantKey("admitted")]) await pubSub.publish(topic, { admitted: name });
    admissions.next(name);
  }

  @Sse("events/:whose")
  events(@Param("whose") whose: string) {
    return admissions.pipe(
      whose === "own" ? sameTenant() : asSubscriber(),
      map((data) => ({ data })),
    );
  }

  @Get("private/:how")
  guarded(@Param("how") how: string, @Headers("authorization") login?: string) {
    if (!login || (how === "bound" && login !== who())) throw new UnauthorizedException();
    return this.list();
  }
}

@Resolver()
class Admissions {
  @Subscription("admitted")
  admitted(@Args("own") own: boolean) {
    subscribers++;
    return pubSub.asyncIterableIterator(own ? tenantKey("admitted") : "admitted");
  }
}

const module = await Test.createTestingModule({
  imports: [
    ReeveModule.forRoot({ prisma: PrismaClient, timeoutMs: 60_000 }),
    CacheModule.register(),
    GraphQLModule.forRoot({
      driver: ApolloDriver,
      subscriptions: { "graphql-ws": true },
      typeDefs: "type Query { unused: Int } type Subscription { admitted(own: Boolean): String }",
    }),
    TypeOrmModule.forRootAsync({
      inject: [Reeve],
      useFactory: (reeve: Reeve) => tenantTypeOrm(reeve, { type: "postgres", entities: [Patient] }),
    }),
    TypeOrmModule.forFeature([Patient]),
  ],
  controllers: [Routes],
  providers: [Admissions],
}).compile();
module.useLogger(false);
const app = module.createNestApplication();
await app.listen(0, "127.0.0.1");
const [url, reeve, prisma] = [await app.getUrl(), app.get(Reeve), app.get(PrismaClient)];
after(async () => {
  await app.close();
  await fleet.stop();
});

test("Prisma reads and writes instants in a database with a time zone, and pg keeps that zone", async () => {
  const instant = new Date("2026-03-01T08:00:00Z");
  await reeve.runAs("b", async () => {
    for (let round = 0; round < 2; round++) {
      const read = await prisma.$queryRaw`SELECT timestamptz '2026-03-01 08:00Z' AS at,
        extract(epoch FROM ${instant}::timestamptz)::int AS written`;
      assert.deepEqual(read, [{ at: instant, written: instant.getTime() / 1000 }]);
      const { rows } = await reeve
        .pool()
        .query("SELECT $1::timestamptz AS at, current_setting('TimeZone') AS zone", [instant]);
      assert.deepEqual(rows, [{ at: instant, zone: "Asia/Ho_Chi_Minh" }]);
    }
  });
  assert.equal(reeve.health().connections.open, 1);
});

test("the next borrower of a connection gets nothing that the last one left in its session", async () => {
  await fleet.sql(
    `CREATE FUNCTION public.sign_in() RETURNS trigger LANGUAGE plpgsql
       AS $$ BEGIN PERFORM set_config('app.role', 'doctor', false); RETURN NULL; END $$;
     CREATE TRIGGER sign_in AFTER DELETE ON "Patient" EXECUTE FUNCTION sign_in()`,
    b.id,
  );
  const pool = reeve.pool();
  const state = async () =>
    (
      await pool.query<object>(`SELECT pg_backend_pid(), coalesce(current_setting('app.role', true), '') AS role,
        current_setting('search_path'), (SELECT count(*) FROM pg_cursors) AS cursors,
        (SELECT count(*) FROM pg_listening_channels()) AS channels,
        (SELECT count(*) FROM pg_prepared_statements WHERE from_sql) AS prepared,
        (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()) AS locks`)
    ).rows[0];
  const statements = [
    "SET app.role = 'doctor'",
    "SET search_path = other",
    "SELECT set_config('app.role', 'doctor', false)",
    "SELECT 1; SET app.role = 'doctor'",
    `DELETE FROM "Patient" WHERE false`,
    "SELECT pg_advisory_lock(1)",
    "LISTEN news",
    'PREPARE "a; b" AS SELECT 1',
    "DECLARE held CURSOR WITH HOLD FOR SELECT 1",
  ];
  const ways: ((text: string) => Promise<unknown>)[] = [
    (text) => pool.query(text),
    (text) => prisma.$executeRawUnsafe(text),
    // Released while the statement is running.
    async (text) => {
      const client = await pool.connect();
      void client.query(text);
      client.release();
    },
  ];
  await reeve.runAs("b", async () => {
    const clean = await state();
    for (const text of statements) {
      for (const way of ways) {
        await way(text);
        assert.deepEqual(await state(), clean, text);
      }
    }
    await ways[2]("BEGIN; SET app.role = 'doctor'");
    assert.deepEqual({ ...(await state()), pg_backend_pid: 0 }, { ...clean, pg_backend_pid: 0 });

    const named = { name: "named", text: "SELECT lower('A') AS text" };
    for (let round = 0; round < 2; round++) assert.deepEqual((await pool.query(named)).rows, [{ text: "a" }]);
    await prisma.patient.findMany({ where: { OR: [{ id: { in: [1, 2] } }, { name: "x" }] } });
    const last = `SELECT query FROM pg_stat_activity WHERE datname = '${b.id}' AND application_name ~ '^reeve-[0-9a-f]{16}$'`;
    assert.match(await fleet.sql(last), /^SELECT "public"."Patient"/, "a plain read needs no reset");
  });
});

test("TypeORM starts without a tenant, and each repository call uses the current one", async () => {
  const patients = app.get<Repository<Patient>>(getRepositoryToken(Patient));
  const admit = (slug: string) =>
    reeve.runAs(slug, async () => {
      await patients.manager.transaction((manager) => manager.save(Patient, { name: `typeorm ${slug}` }));
      return (await patients.find()).map(({ name }) => name);
    });
  assert.deepEqual(await Promise.all(["a", "b"].map(admit)), [["typeorm a"], ["typeorm b"]]);
  await assert.rejects(patients.count(), { reason: "NO_TENANT" });
  const refused: [object, RegExp][] = [
    [{ synchronize: true }, /remove TypeORM's synchronize/],
    [{ cache: { type: "ioredis" } }, /query cache would serve one tenant's rows to another/],
  ];
  for (const [options, message] of refused)
    assert.throws(() => tenantTypeOrm(reeve, { type: "postgres", ...options }), message);
});

test("the leak check finds each kind of shared state, and passes its remedy", async () => {
  const publish = (client: TenantClient) => client.send("/publish", { body: { name: client.mark } });
  const admitLater = (client: TenantClient) => client.send("/queued", { body: { name: client.mark } });
  const subscriber = (own: boolean) => async (client: TenantClient) => {
    const [sockets, before] = [graphqlClient(url, client.headers), subscribers];
    const sink = { next: (event: unknown) => client.see(event), error: () => undefined, complete: () => undefined };
    sockets.subscribe({ query: `subscription { admitted(own: ${String(own)}) }` }, sink);
    await until(() => assert.ok(subscribers > before));
    return () => sockets.dispose();
  };
  /** As with GraphQL, a refusal is no error. */
  const quietly = (path: string) => (client: TenantClient) => client.send(path).catch(() => undefined);
  const signIn = ({ tenant }: TenantClient) => Promise.resolve({ authorization: tenant.slug });
  const cases: [Pick<LeakCheck, "requests" | "subscriptions" | "signIn" | "timeoutMs">, RegExp?][] = [
    [{ requests: ["/unsplit"] }, /request \/unsplit: b got data of a/],
    [{ requests: ["/cached"] }],
    // The first case has filled this cache.
    [{ requests: ["/queued/bound", "/unsplit"] }, /unsplit never showed a its own mark/],
    [{ requests: ["/queued/plain"] }, /request \/queued\/plain: . got data of/],
    [{ requests: ["/queued/bound"] }],
    [{ requests: [admitLater] }, /table "Patient" of . holds data of/],
    [{ requests: [publish], subscriptions: [subscriber(false)] }, /subscription 1: a got data of b/],
    [{ requests: [publish], subscriptions: [subscriber(true)] }],
    [{ requests: [publish], subscriptions: ["/events/all"] }, /subscription \/events\/all: a got data of b/],
    [{ requests: [publish], subscriptions: ["/events/own"] }],
    [{ requests: ["/private/plain"], signIn }, /the login of a works at b/],
    [{ requests: ["/private/bound"], signIn }],
    [{ requests: [quietly("/private/plain")], signIn }, /request 1: the login of a works at b/],
    [{ requests: [quietly("/private/bound")], signIn }],
    [{ requests: ["/cached"], signIn }, /signIn was not checked/],
    [{ requests: [() => Promise.resolve({ reason: "WRONG_TENANT" })] }, /a got WRONG_TENANT/],
    [{ requests: ["/private/bound"] }, /GET \/private\/bound as a got 401/],
    [{ requests: [publish] }, /no response to a held its own mark/],
  ];
  for (const [given, expected] of cases) {
    const plant = (name: string) => prisma.patient.create({ data: { name } });
    const check = assertNoLeaks({
      reeve,
      url,
      tenants: ["a.example", "b.example"],
      plant,
      timeoutMs: 60_000,
      repeat: 4,
      ...given,
    });
    await (expected ? assert.rejects(check, expected) : check);
  }
});

/** Prisma's format names only the primary, as node-postgres needs. */
const forPg = (url: string) => url.replace(/\?.*sslcert=/, "?sslmode=verify-full&sslrootcert=");

test("spies, the default tenant and the leak check work in Jest and Vitest", async () => {
  const env = {
    ...process.env,
    NODE_TEST_CONTEXT: undefined,
    NO_COLOR: "1",
    NODE_OPTIONS: "--experimental-vm-modules",
  };
  const urls = await Promise.all(["a", "b"].map((slug) => fleet.cli("url", slug, "--format=prisma")));
  const options = { cwd: join(PACKAGE, "test/runners"), env: { ...env, DATABASE_URLS: urls.map(forPg).join(" ") } };
  const jest = { rootDir: ".", transform: {}, testMatch: ["**/*.spec.mjs"], setupFiles: ["./setup.mjs"] };
  assert.match((await run("jest", ["--config", JSON.stringify(jest)], options)).stderr, /Tests: +2 passed/);
  assert.match((await run("vitest", ["run", "--config", "vitest.config.mjs"], options)).stdout, /Tests +2 passed/);
});

test("a process with the variables of `reeve rollout exec` queries that tenant, without a registry", async () => {
  const url = await fleet.cli("url", "b", "--format=prisma");
  const env = { REEVE_EXEC_TENANT: "b", DATABASE_URL: forPg(url) };
  const program = `
    const { Reeve, tenantKey } = require(${JSON.stringify(PACKAGE)});
    const reeve = new Reeve();
    reeve.pool().query("SELECT current_database() AS name")
      .then(({ rows }) => console.log(rows[0].name, tenantKey("k"))).then(() => reeve.close());`;
  assert.equal((await run(process.execPath, ["-e", program], { env })).stdout, `${b.id} ${b.id}:k\n`);
});

test("a rotation does not wait for a process that ended without close", async () => {
  const program = (handler: string) => `
    const reeve = new (require(${JSON.stringify(PACKAGE)}).Reeve)({ timeoutMs: 60000 });
    ${handler}
    reeve.runAs("a", () => reeve.pool().query("SELECT 1")).then(() => console.log("connected"))`;
  const stop = async (handler: string) => {
    const { process: child } = await Child.start([process.execPath, "-e", program(handler)], {}, "connected");
    child.kill();
    return once(child, "exit");
  };
  const handlers = ["", `process.once("SIGTERM", () => setTimeout(() => process.exit(7), 10));`];
  assert.deepEqual(await Promise.all(handlers.map(stop)), [
    [null, "SIGTERM"],
    [7, null],
  ]);
  const mustNotWait = `require("node:child_process").spawnSync = () => process.reallyExit(9);`;
  await run(process.execPath, ["-e", `${program(mustNotWait)}.then(() => process.exit())`]);
  // It would wait ten minutes for a password that was not released.
  await fleet.cli("secret", "rotate", "a", "--timeout=90s", "--stop-services");
  assert.equal(
    await reeve.runAs(
      "a",
      async () => (await reeve.pool().query<{ user: string }>("SELECT session_user AS user")).rows[0]?.user,
    ),
    `${a.id}_b`,
  );
});

test("during a switchover, requests wait for the new primary, and those that it ends get 503", async (t) => {
  const { child, url } = await serve(join(PACKAGE, "example/dist/main.js"), {});
  t.after(() => child.stop());
  const statuses: number[] = [];
  let isDone = false;
  const load = async (slug: string, body?: object) => {
    const send = async () => (await http(`${url}/patients${body ? "" : "/1"}`, `${slug}.example`, { body })).status;
    while (!isDone) {
      statuses.push(await send());
      await sleep(5);
    }
    await until(async () => assert.ok((await send()) < 300));
  };
  const loads = ["a", "b"].flatMap((slug) => [load(slug), load(slug, { name: "x" })]);
  const running = reeve.runAs("a", () => prisma.$executeRaw`SELECT pg_sleep(600)`).catch(outageOf);
  await until(() => assert.ok(statuses.length > 40));
  await fleet.cli("group", "switchover", "vn-1").finally(() => (isDone = true));
  await Promise.all(loads);
  assert.deepEqual(Object.assign({}, await running), { name: "ReeveError", reason: "TENANT_NOT_SERVING", status: 503 });
  const failed = statuses.filter((status) => status >= 300);
  t.diagnostic(`${failed.length} of ${statuses.length} requests failed`);
  assert.deepEqual(
    failed.filter((status) => status !== 503),
    [],
  );
});
