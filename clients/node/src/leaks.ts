// Looks for leaks in an application: it plants a mark in each of two tenants, and watches where the marks appear.
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { type IncomingHttpHeaders, type IncomingMessage, request as plainRequest } from "node:http";
import { request as tlsRequest } from "node:https";
import { text } from "node:stream/consumers";
import { inspect } from "node:util";
import { positive } from "./config";
import { storage, testing } from "./context";
import { ConfigError } from "./errors";
import type { Reeve } from "./reeve";
import type { Tenant } from "./tenant";
import { now, sleep } from "./time";

type Headers = Record<string, string>;

export interface LeakCheck {
  /** The application's `Reeve`, or another that reaches the same databases. */
  reeve: Reeve;
  /** Where the application listens. */
  url: string;
  /** Two tenants' domains, or their slugs with the headers that select them. */
  tenants: readonly (string | { tenant: string; headers: Headers })[];
  /** Runs as each tenant. It must store the mark in rows that the requests return. */
  plant: (mark: string, tenant: Tenant) => unknown;
  /** Returns the headers of a signed-in user. They are also tried at the other tenant. */
  signIn?: (client: TenantClient) => Promise<Headers>;
  /** Paths to get, each of which must show the mark, or functions that send requests. */
  requests: readonly (string | ((client: TenantClient) => Promise<unknown>))[];
  /** Paths of event streams, or functions that subscribe, pass events to `client.see`, and return how to stop. */
  subscriptions?: readonly (string | ((client: TenantClient) => Promise<() => unknown>))[];
  /** How often each tenant runs each request: once alone, then all others at the same time. Default 8. */
  repeat?: number;
  /** How long to wait for a response, or for a subscription's first marked event. Default 10,000. */
  timeoutMs?: number;
}

export interface Reply {
  status: number;
  headers: IncomingHttpHeaders;
  text: string;
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- as in other HTTP clients for tests
  json: any;
}

/** One tenant's user. */
export interface TenantClient {
  readonly tenant: Tenant;
  /** Put it into what you write, so that a write to the wrong database is found. */
  readonly mark: string;
  /** What selects the tenant and signs in, for other clients such as a WebSocket. */
  readonly headers: Headers;
  /** Sends `body` as JSON, by default with POST. Throws unless the status is `status`, or by default 2xx. */
  send(path: string, options?: { method?: string; body?: unknown; headers?: Headers; status?: number }): Promise<Reply>;
  /** Searches a value that the user received in another way. */
  see(value: unknown): void;
}

/** One tenant's data or login reached the other. */
export class LeakError extends Error {
  override readonly name = "LeakError";

  constructor(readonly leaks: readonly string[]) {
    const advice = "Look for a cache, queue, emitter or variable that requests share.";
    super(`tenants are not isolated:\n${leaks.map((leak) => `- ${leak}\n`).join("")}${advice}`);
  }
}

interface Side {
  tenant: Tenant;
  mark: string;
  selection: Headers;
  login: Headers;
  /** The requests and subscriptions that returned this tenant's own mark. */
  marked: Set<string>;
}

/** Time for an event that is on its way to the wrong subscriber. */
const SETTLE_MS = 200;
/** The package stopped the data, but the application tried to deliver it. */
const CROSSING = /wrong_tenant|belongs to another tenant/;
const TABLES = `SELECT c.oid::regclass::text AS name FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE c.relkind = 'r' AND n.nspname !~ '^(pg_|information_schema$)'
    AND has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')`;

/** Throws a `LeakError` if a mark or a login reaches the other tenant, and an `Error` if the check proved nothing. */
export async function assertNoLeaks(check: LeakCheck): Promise<void> {
  if (check.tenants.length !== 2) throw new ConfigError("assertNoLeaks needs exactly two tenants");
  if (check.requests.length === 0) throw new ConfigError("assertNoLeaks needs at least one request");
  // A default tenant would hide code that loses its context.
  const { tenant } = testing;
  testing.tenant = undefined;
  try {
    const sides = await Promise.all(check.tenants.map((given) => sideOf(check.reeve, given)));
    if (sides[0]?.tenant.id === sides[1]?.tenant.id) throw new ConfigError("assertNoLeaks got one tenant twice");
    await storage.run({}, () => new Search(check, sides).run());
  } finally {
    testing.tenant = tenant;
  }
}

async function sideOf(reeve: Reeve, given: LeakCheck["tenants"][number]): Promise<Side> {
  const { tenant, headers } = typeof given === "string" ? { tenant: given, headers: { host: given } } : given;
  const mark = `mark${randomBytes(6).toString("hex")}`;
  return { tenant: await reeve.resolve(tenant), mark, selection: headers, login: {}, marked: new Set() };
}

class Search {
  private readonly leaks = new Set<string>();
  private readonly requests: [name: string, send: (client: TenantClient) => Promise<void>][];
  private readonly repeat: number;
  private readonly timeoutMs: number;

  constructor(
    private readonly check: LeakCheck,
    private readonly sides: Side[],
  ) {
    this.requests = check.requests.map((given, index) => [
      `request ${typeof given === "string" ? given : given.name || index + 1}`,
      async (client) => client.see(await (typeof given === "string" ? client.send(given) : given(client))),
    ]);
    this.repeat = positive("repeat", check.repeat ?? 8);
    this.timeoutMs = positive("timeoutMs", check.timeoutMs ?? 10_000);
  }

  async run(): Promise<void> {
    const { reeve, plant, signIn } = this.check;
    for (const side of this.sides) await reeve.runAs(side.tenant, (tenant) => plant(side.mark, tenant));
    const stops: (() => unknown)[] = [];
    try {
      for (const side of this.sides) if (signIn) side.login = await signIn(this.client(side, "signIn"));
      const subscriptions = await this.subscribe(stops);
      await this.sendRequests();
      await this.awaitEvents(subscriptions);
      await this.searchDatabases();
      if (signIn) await this.swapLogins();
    } catch (error) {
      // A leak often makes a later step fail, and is the better explanation.
      if (this.leaks.size === 0) throw error;
    } finally {
      for (const stop of stops) await stop();
    }
    if (this.leaks.size > 0) throw new LeakError([...this.leaks]);
    const blind = this.sides.find(({ marked }) => [...marked].every((name) => name === "signIn"));
    if (blind) throw new Error(`no response to ${blind.tenant.slug} held its own mark; plant it where a request reads`);
    // A shared cache that was filled before the check returns neither tenant's mark.
    for (const path of this.check.requests.filter((given) => typeof given === "string")) {
      const slug = this.sides.find(({ marked }) => !marked.has(`request ${path}`))?.tenant.slug;
      if (slug)
        throw new Error(`${path} never showed ${slug} its own mark; plant it there, and start with empty caches`);
    }
  }

  /** Returns the subscriptions' names. */
  private async subscribe(stops: (() => unknown)[]): Promise<string[]> {
    const names: string[] = [];
    for (const [index, given] of (this.check.subscriptions ?? []).entries()) {
      const name = `subscription ${typeof given === "string" ? given : given.name || index + 1}`;
      names.push(name);
      for (const side of this.sides) {
        const client = this.client(side, name);
        stops.push(await (typeof given === "string" ? this.follow(client, given) : given(client)));
      }
    }
    return names;
  }

  private async follow(client: TenantClient, path: string): Promise<() => void> {
    const response = await this.open(path, "GET", { ...client.headers, accept: "text/event-stream" });
    let tail = "";
    response.socket.setTimeout(0);
    response.on("error", () => undefined);
    // A mark may be split between two chunks.
    response.on("data", (chunk) => client.see((tail = tail.slice(-client.mark.length) + String(chunk))));
    return () => response.destroy();
  }

  private async sendRequests(): Promise<void> {
    for (const [name, request] of this.requests) {
      const send = (side: Side) => request(this.client(side, name));
      // One after the other finds what is stored; all at once finds what is queued or overwritten.
      for (const side of this.sides) await send(side);
      const burst = Array.from({ length: this.repeat - 1 }, (_, round) =>
        // In strict turns, a queue that runs each task as an earlier one's tenant could always hit the same tenant.
        (round % 3 === 1 ? this.sides.toReversed() : this.sides).map(send),
      );
      const failure = (await Promise.allSettled(burst.flat())).find((result) => result.status === "rejected");
      if (failure) throw failure.reason;
    }
  }

  private async awaitEvents(names: string[]): Promise<void> {
    const deadline = now() + this.timeoutMs;
    for (const name of names) {
      for (const { marked, tenant } of this.sides) {
        while (!marked.has(name)) {
          if (now() > deadline)
            throw new Error(`${name} got no event with the mark of ${tenant.slug}; add a request that publishes it`);
          await sleep(10);
        }
      }
    }
    if (names.length > 0) await sleep(SETTLE_MS);
  }

  /** What a request gives only to a signed-in user, it must not give to the other tenant's. */
  private async swapLogins(): Promise<void> {
    let guarded = 0;
    for (const [name, send] of this.requests) {
      for (const side of this.sides) {
        const other = this.other(side);
        const attempt = async (login: Headers) => {
          let seen = "";
          // It writes the other's mark, so this tenant's can only have been read.
          const client = this.clientWith({ ...side, login, mark: other.mark }, (value) => (seen += textOf(value)));
          const isServed = await send(client).then(
            () => true,
            () => false,
          );
          return { isServed, hasData: seen.includes(side.mark), isOthers: seen.includes(other.mark) };
        };
        const anonymous = await attempt({});
        // GraphQL refuses with status 200, so the missing data is the sign.
        if (anonymous.hasData || (anonymous.isServed && !side.marked.has(name))) continue;
        guarded++;
        const { isServed, hasData, isOthers } = await attempt(other.login);
        // Where the login itself selects the tenant, its own tenant answers.
        if (hasData || (isServed && !anonymous.isServed && !isOthers)) {
          this.leaks.add(`${name}: the login of ${other.tenant.slug} works at ${side.tenant.slug}`);
        }
      }
    }
    if (guarded === 0) throw new Error("signIn was not checked; add a request that needs a login");
  }

  private async searchDatabases(): Promise<void> {
    for (const side of this.sides) {
      const [pool, other] = [this.check.reeve.pool({ tenant: side.tenant }), this.other(side)];
      for (const { name } of (await pool.query<{ name: string }>(TABLES)).rows) {
        const search = `SELECT FROM ${name} AS t WHERE ROW(t.*)::text ILIKE $1 LIMIT 1`;
        if ((await pool.query(search, [`%${other.mark}%`])).rowCount === 0) continue;
        this.leaks.add(`table ${name} of ${side.tenant.slug} holds data of ${other.tenant.slug}`);
      }
    }
  }

  private client(side: Side, name: string): TenantClient {
    const { slug } = side.tenant;
    const other = this.other(side);
    return this.clientWith(side, (value) => {
      const seen = textOf(value);
      if (seen.includes(side.mark)) side.marked.add(name);
      if (seen.includes(other.mark)) this.leaks.add(`${name}: ${slug} got data of ${other.tenant.slug}`);
      if (CROSSING.test(seen)) this.leaks.add(`${name}: ${slug} got WRONG_TENANT in place of another tenant's data`);
    });
  }

  private clientWith(side: Side, see: TenantClient["see"]): TenantClient {
    const headers = { ...side.selection, ...side.login };
    const send: TenantClient["send"] = async (path, { body, status, ...options } = {}) => {
      const method = options.method ?? (body === undefined ? "GET" : "POST");
      const reply = await this.exchange(path, method, { ...headers, ...options.headers }, body);
      see([reply.headers, reply.text]);
      if (status === undefined ? reply.status < 300 : reply.status === status) return reply;
      throw new Error(`${method} ${path} as ${side.tenant.slug} got ${reply.status}: ${reply.text.slice(0, 200)}`);
    };
    return { tenant: side.tenant, mark: side.mark, headers, send, see };
  }

  private other(side: Side): Side {
    return this.sides.find((one) => one !== side) ?? side;
  }

  private async exchange(path: string, method: string, headers: Headers, body?: unknown): Promise<Reply> {
    const response = await this.open(path, method, headers, body);
    const content = await text(response);
    const json: unknown =
      content && response.headers["content-type"]?.includes("json") ? JSON.parse(content) : undefined;
    return { status: response.statusCode ?? 0, headers: response.headers, text: content, json };
  }

  /** `fetch` cannot set `Host`. */
  private async open(path: string, method: string, headers: Headers, body?: unknown): Promise<IncomingMessage> {
    const url = this.check.url.replace(/\/$/, "") + path;
    if (body !== undefined) headers = { "content-type": "application/json", ...headers };
    const options = { method, headers, agent: false, timeout: this.timeoutMs };
    const sent = (url.startsWith("https:") ? tlsRequest : plainRequest)(url, options);
    sent.on("timeout", () => sent.destroy(new Error(`${method} ${path} got no response in ${this.timeoutMs} ms`)));
    sent.on("error", () => undefined).end(body === undefined ? undefined : JSON.stringify(body));
    const [response] = (await once(sent, "response")) as [IncomingMessage];
    return response;
  }
}

function textOf(value: unknown): string {
  const limits = { depth: null, maxArrayLength: null, maxStringLength: null };
  return (Buffer.isBuffer(value) ? value.toString() : inspect(value, limits)).toLowerCase();
}
