// Lends connections to tenants' databases, and follows failovers, moves and rotations.
import type { ClientConfig } from "pg";
import type { Backend } from "../backend";
import { type Address, formatAddress, type Limits } from "../config";
import { withoutTenant } from "../context";
import { ConfigError, messageOf, ReeveError, RegistryError } from "../errors";
import type { Resolution, Serving } from "../tenant";
import { jittered, now, sleep, within } from "../time";
import { Budget } from "./budget";
import { Connection, routeOf } from "./connection";

const RETRY_MS = 200;
const ATTEMPT_MIN_MS = 50;
const SWEEP_EVERY_MS = 1_000;
const STANDBY_CONNECT_MS = 2_000;
/** A standby that did not accept a connection gets no other for so long. */
const STANDBY_REST_MS = 5_000;
/** The registry has a newer resolution than the cache. */
const OUTDATED = ["FENCED", "TENANT_NOT_SERVING", "TENANT_NOT_FOUND"];

export class Connections {
  readonly budget: Budget<Connection>;
  private readonly byTenant = new Map<string, Set<Connection>>();
  private readonly restingUntil = new Map<string, number>();
  private readonly sweeper: NodeJS.Timeout;
  private closed: ReeveError | undefined;
  private readonly events = {
    onBroken: (connection: Connection) => {
      connection.retired = true;
      if (this.budget.isIdle(connection)) this.budget.discard(connection);
    },
    onClosed: (connection: Connection) => {
      const all = this.byTenant.get(connection.tenantId);
      if (all?.delete(connection) && all.size === 0) this.byTenant.delete(connection.tenantId);
    },
  };

  constructor(
    private readonly backend: Backend,
    private readonly limits: Limits,
  ) {
    this.budget = new Budget(limits);
    const sweep = () => this.budget.discardIdleSince(now() - limits.idleTimeoutMs);
    this.sweeper = withoutTenant(() => setInterval(sweep, Math.min(SWEEP_EVERY_MS, limits.idleTimeoutMs))).unref();
    backend.onChange = (id, resolution) => this.follow(id, resolution);
  }

  /** The common case, which needs no waiting. */
  takeIdle(tenantId: string, read: boolean): Connection | undefined {
    const resolution = this.backend.cached(`id:${tenantId}`);
    return resolution && this.budget.takeIdle(tenantId, routeOf(resolution, this.address(resolution, read)));
  }

  /** Tries until the timeout. Nothing has been sent for the caller yet, so that is always safe. */
  async acquire(tenantId: string, read: boolean): Promise<Connection> {
    const deadline = now() + this.limits.timeoutMs;
    for (;;) {
      const resolution = await this.find(tenantId, deadline);
      const address = this.address(resolution, read);
      let problem: unknown = "it changed while a connection was being opened";
      try {
        const connection = await this.attempt(resolution, address, deadline);
        if (connection) return connection;
      } catch (error) {
        if (error instanceof ReeveError || error instanceof ConfigError) throw error;
        if (error instanceof RegistryError && !OUTDATED.includes(error.reason)) {
          throw new ReeveError("REGISTRY_REFUSED", `the password of ${tenantId} was refused: ${error.message}`, error);
        }
        problem = error;
        this.backend.refresh(tenantId);
        const standbyFailed = address !== resolution.write && !(error instanceof RegistryError);
        if (standbyFailed) this.restingUntil.set(formatAddress(address), now() + STANDBY_REST_MS);
        else await sleep(Math.min(jittered(RETRY_MS), deadline - now()));
      }
      // An attempt without time would only replace the real problem with a timeout.
      if (now() + ATTEMPT_MIN_MS >= deadline) {
        const message = `tenant ${resolution.tenant.slug} accepts no connection: ${messageOf(problem)}`;
        throw new ReeveError("TENANT_NOT_SERVING", message, problem);
      }
    }
  }

  isConnected(tenantId: string): boolean {
    for (const { isOpen, retired } of this.byTenant.get(tenantId) ?? []) if (isOpen && !retired) return true;
    return false;
  }

  /** Waits until the tenant's database accepts a connection, and keeps that for the next caller. */
  async connect(tenantId: string, read: boolean): Promise<void> {
    this.release(await this.acquire(tenantId, read), false);
  }

  /** A connection with an open transaction is closed, which rolls it back. */
  release(connection: Connection, discard: boolean): void {
    if (discard || connection.retired || connection.inTransaction || this.closed) this.budget.discard(connection);
    else this.budget.park(connection);
  }

  /** Connections in use get the timeout to finish. */
  async close(): Promise<void> {
    const closed = (this.closed = new ReeveError("CLOSED", "the client is closed"));
    clearInterval(this.sweeper);
    await within(this.limits.timeoutMs, this.budget.drain(closed));
    const left = [...this.byTenant.values()].flatMap((all) => [...all]);
    for (const connection of left) connection.abort(closed);
    await Promise.all(left.map((connection) => connection.close()));
  }

  private async find(tenantId: string, deadline: number): Promise<Serving> {
    const resolution = this.backend.cached(`id:${tenantId}`) ?? (await this.backend.find(`id:${tenantId}`, deadline));
    if (this.closed) throw this.closed;
    return resolution;
  }

  /** `undefined` if the tenant has changed meanwhile. */
  private async attempt(resolution: Serving, address: Address, deadline: number): Promise<Connection | undefined> {
    const tenantId = resolution.tenant.id;
    const server = formatAddress(address);
    const login = this.backend.login(resolution, deadline);
    let config: ClientConfig;
    let idle: Connection | undefined;
    try {
      // The password comes first, so that callers who wait for the registry take no places from the others.
      config = await login.config(address);
      if (this.closed) throw this.closed;
      idle = await this.budget.reserve({ tenantId, route: routeOf(resolution, address), server }, deadline);
    } catch (error) {
      login.release();
      throw error;
    }
    if (idle) {
      login.release();
      if (!idle.retired) return idle;
      this.budget.discard(idle);
      return undefined;
    }
    const connection = new Connection(resolution, address, login, this.events);
    this.byTenant.set(tenantId, (this.byTenant.get(tenantId) ?? new Set()).add(connection));
    try {
      // The tenant may have changed during the wait.
      connection.follow(await this.find(tenantId, deadline));
      if (connection.retired) return undefined;
      const left = Math.max(deadline - now(), 1);
      await connection.open(config, address === resolution.write ? left : Math.min(STANDBY_CONNECT_MS, left / 2));
      return connection;
    } finally {
      if (!connection.isOpen) this.budget.discard(connection);
      this.budget.finishOpening(server);
    }
  }

  /** Each tenant starts at another standby, which spreads the reads. */
  private address({ read: standbys, write, tenant }: Serving, read: boolean): Address {
    if (!read) return write;
    const available = standbys.filter((standby) => (this.restingUntil.get(formatAddress(standby)) ?? 0) <= now());
    return available[parseInt(tenant.id.slice(-4), 16) % available.length] ?? write;
  }

  private follow(tenantId: string, resolution: Resolution | undefined): void {
    for (const connection of this.byTenant.get(tenantId) ?? []) {
      connection.follow(resolution);
      if (connection.retired && this.budget.isIdle(connection)) this.budget.discard(connection);
    }
  }
}
