// Sends a TypeORM data source's queries to the current tenant's database.
import { EventEmitter } from "node:events";
import { defaults } from "pg";
import { currentTenant, tenantIfAny } from "./context";
import { ConfigError, ReeveError } from "./errors";
import type { Reeve } from "./reeve";

interface Options {
  type: string;
  cache?: boolean | { type?: string; provider?: unknown };
  [name: string]: unknown;
}

type Connected = (error: Error | undefined, client: object | undefined, release: () => void) => void;

/** What TypeORM asks the server at start, when there is no tenant. 15 is the oldest PostgreSQL that Reeve runs. */
const START_ANSWERS = new Map<string, object>([
  ["SELECT version()", { version: "PostgreSQL 15.0" }],
  ["SHOW server_version", { server_version: "15.0" }],
  ["SELECT * FROM current_database()", { current_database: "tenant" }],
  ["SELECT * FROM current_schema()", { current_schema: "public" }],
]);

const drivers = new WeakSet<object>();

/** Options for `DataSource` or `TypeOrmModule`. Their host, user and database are ignored. */
export function tenantTypeOrm<Given extends { type: "postgres" }>(reeve: Reeve, options: Given): Given {
  checkOptions(options);
  class Pool extends EventEmitter {
    connect(callback: Connected): void {
      if (tenantIfAny()) reeve.pool().connect(callback);
      else callback(undefined, new StartClient(), () => undefined);
    }

    /** The connections belong to `Reeve`. */
    end(callback: () => void): void {
      callback();
    }
  }
  const driver = { Pool, defaults };
  drivers.add(driver);
  // Installing extensions is the job of a migration.
  return { ...options, driver, installExtensions: false };
}

/** @internal */
export function isTenantDataSource(source: object): boolean {
  return drivers.has((source as { options?: { driver?: object } }).options?.driver ?? source);
}

/** Stands in for a connection while there is no tenant. Any other query fails with the reason why there is none. */
class StartClient extends EventEmitter {
  query(text: string): Promise<object> {
    const row = START_ANSWERS.get(text);
    if (row) return Promise.resolve({ rows: [row] });
    currentTenant();
    throw new ReeveError("NO_TENANT", "this query runner connected before there was a tenant; make it inside runAs");
  }
}

function checkOptions(options: Options): void {
  if (options.type !== "postgres") throw new ConfigError(`TypeORM's type must be "postgres", not "${options.type}"`);
  for (const name of ["synchronize", "migrationsRun", "dropSchema"]) {
    if (!options[name]) continue;
    throw new ConfigError(`remove TypeORM's ${name}: a tenant's login cannot change tables. Use \`reeve schema push\``);
  }
  if (options.replication) throw new ConfigError("remove TypeORM's replication: Reeve finds each tenant's primary");
  const { cache } = options;
  if (typeof cache === "object" && (cache.provider || (cache.type ?? "database") !== "database")) {
    throw new ConfigError(
      `TypeORM's query cache would serve one tenant's rows to another; use its type "database", or remove it`,
    );
  }
}
