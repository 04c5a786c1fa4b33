// Serves the contract's requests; see tests/interop/tests/integration/packages/driver.rs.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Reeve, ReeveError, type Selector } from "../dist/index.js";

interface Request {
  id: number;
  op: "resolve" | "read" | "write" | "each";
  channel?: string;
  labels?: Record<string, string>;
  copies?: boolean;
  kind: string;
  key: string;
  host: string;
  visit: string;
  hold_ms: number;
}

const PROBE = `SELECT current_database() AS database, session_user::text AS role,
  inet_server_port() AS port, pg_is_in_recovery() AS standby`;

const reeve = new Reeve({ maxConnections: 20, timeoutMs: 60_000 });

async function write({ visit, host, hold_ms }: Request): Promise<object | undefined> {
  const client = await reeve.pool().connect();
  try {
    await client.query("BEGIN");
    await client.query("INSERT INTO visit (id, host) VALUES ($1, $2)", [visit, host]);
    await sleep(hold_ms);
    const { rows } = await client.query<object>(PROBE);
    await client.query("COMMIT");
    return rows[0];
  } finally {
    client.release();
  }
}

async function serve(request: Request): Promise<object | undefined> {
  if (request.op === "each") {
    const slugs: string[] = [];
    await reeve.forEachTenant(({ slug }) => slugs.push(slug), { ...request, includeCopies: request.copies ?? false });
    return { slugs: slugs.sort() };
  }
  if (request.op === "resolve") {
    const { id, slug, settings } = await reeve.resolve({ [request.kind]: request.key } as Selector);
    return { tenant: id, slug, settings };
  }
  const read = async () => (await reeve.pool({ read: true }).query<object>(PROBE)).rows[0];
  return reeve.runAs({ domain: request.host }, () => (request.op === "read" ? read() : write(request)));
}

function failure(error: unknown): object {
  return { error: String(error), ...(error instanceof ReeveError && { status: error.status, reason: error.reason }) };
}

await reeve.ready();
console.log(JSON.stringify({ id: 0 }));
for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line) as Request;
  void serve(request)
    .catch(failure)
    .then((reply) => console.log(JSON.stringify({ id: request.id, ...reply })));
}
await reeve.close();
