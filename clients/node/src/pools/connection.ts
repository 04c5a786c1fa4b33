// One PostgreSQL session, and the resolution that it was opened for.
import { Client, type ClientConfig } from "pg";
import type { Login } from "../backend";
import { type Address, formatAddress } from "../config";
import { withoutTenant } from "../context";
import { noteConnectionError } from "../outage";
import { type Resolution, serves, type Serving } from "../tenant";
import { within } from "../time";
import type { Pooled } from "./budget";
import { SessionUser } from "./session-user";

/** A server that is frozen never confirms the end of a session. */
const GOODBYE_MS = 2_000;
const UTC = /^(Etc\/)?(UTC|GMT)$/;

export function routeOf({ placement, epoch, credentialVersion }: Resolution, { host, port }: Address): string {
  return `${host} ${port} ${placement} ${epoch} ${credentialVersion}`;
}

export class Connection implements Pooled {
  readonly tenantId: string;
  readonly route: string;
  /** It may finish its work, but is not used again. */
  retired = false;
  inTransaction = false;
  isOpen = false;
  user: SessionUser | undefined;
  private pgClient: Client | undefined;
  private readonly parameters = new Map<string, string>();
  private isSetToUtc = false;
  private abortReason: Error | undefined;
  private closing: Promise<void> | undefined;

  constructor(
    private readonly resolution: Serving,
    private readonly address: Address,
    private readonly login: Login,
    private readonly events: { onBroken(connection: Connection): void; onClosed(connection: Connection): void },
  ) {
    this.tenantId = resolution.tenant.id;
    this.route = routeOf(resolution, address);
  }

  get client(): Client {
    if (!this.pgClient) throw new Error("the connection is not open");
    return this.pgClient;
  }

  async open(config: ClientConfig, timeoutMs: number): Promise<void> {
    const client = new Client({
      ...config,
      keepAlive: true,
      keepAliveInitialDelayMillis: 10_000,
      connectionTimeoutMillis: timeoutMs,
    });
    this.pgClient = client;
    const { parameters } = this;
    client.connection.on("parameterStatus", (message: { parameterName: string; parameterValue: string }) =>
      parameters.set(message.parameterName, message.parameterValue),
    );
    client.connection.on(
      "readyForQuery",
      (message: { status: string }) => (this.inTransaction = message.status !== "I"),
    );
    // Without a listener, a lost connection would end the process.
    client.on("error", (error) => {
      noteConnectionError(error);
      this.events.onBroken(this);
    });
    client.on("end", () => this.events.onBroken(this));
    this.user = new SessionUser(client, parameters, (reason) => this.abort(reason));
    await withoutTenant(() => client.connect());
    if (this.abortReason) throw this.abortReason;
    if (this.address === this.resolution.write && parameters.get("in_hot_standby") === "on") {
      throw new Error(`${formatAddress(this.address)} is a standby`);
    }
    this.isOpen = true;
  }

  /** The statements, if any, after which the borrower reads and writes times correctly. `pg` keeps the database's zone. */
  setupFor(needsUtc: boolean): string {
    let setup = this.parameters.get("DateStyle")?.startsWith("ISO") === false ? "SET DateStyle = ISO;" : "";
    if (needsUtc && !UTC.test(this.parameters.get("TimeZone") ?? "UTC")) {
      setup += "SET TimeZone = 'UTC'";
      this.isSetToUtc = true;
    } else if (!needsUtc && this.isSetToUtc) {
      setup += "RESET TimeZone";
      this.isSetToUtc = false;
    }
    return setup;
  }

  /** The client's own `query` belongs to its last borrower. */
  async run(statements: string): Promise<void> {
    await (Object.getPrototypeOf(this.client) as { query(text: string): Promise<unknown> }).query.call(
      this.client,
      statements,
    );
  }

  /** A rotation lets work in progress finish. After a failover, a move or a suspension, that work must fail. */
  follow(next: Resolution | undefined): void {
    const { placement, epoch, tenant } = this.resolution;
    if (!serves(next) || next.placement !== placement || next.epoch !== epoch) {
      this.abort(new Error(`the database of tenant ${tenant.slug} has failed over, moved or stopped serving`));
      return;
    }
    const addresses = this.address === this.resolution.write ? [next.write] : next.read;
    if (!addresses.some((address) => routeOf(next, address) === this.route)) this.retired = true;
  }

  /** Fails the running query at once, even if the server is frozen. */
  abort(reason: Error): void {
    this.retired = true;
    this.abortReason = reason;
    noteConnectionError(reason);
    this.pgClient?.connection.stream.destroy(reason);
  }

  close(): Promise<void> {
    this.retired = true;
    return (this.closing ??= this.end());
  }

  private async end(): Promise<void> {
    const client = this.pgClient;
    if (client && !client.connection.stream.destroyed) {
      await within(GOODBYE_MS, client.end()).catch(() => undefined);
      client.connection.stream.destroy();
    }
    this.login.release();
    this.events.onClosed(this);
  }
}
