// Shares a fixed number of connections among all tenants.
import type { Limits } from "../config";
import { ReeveError } from "../errors";
import { now } from "../time";

/** Reusing a connection is much cheaper than replacing one, so a later caller may get it first, but only for so long. */
const OVERTAKE_MS = 250;

export interface Pooled {
  readonly tenantId: string;
  /** Connections with the same route are interchangeable. */
  readonly route: string;
  /** Resolves when the server no longer counts the connection. */
  close(): Promise<void>;
}

interface Share<Connection> {
  /** Connections in use, idle or being opened. */
  count: number;
  idle: Connection[];
}

interface Waiter<Connection> {
  tenantId: string;
  route: string;
  since: number;
  timer: NodeJS.Timeout;
  resolve(grant: Connection | Promise<undefined>): void;
  reject(error: Error): void;
}

export class Budget<Connection extends Pooled> {
  /** Also counts connections that are still closing. */
  private total = 0;
  private readonly shares = new Map<string, Share<Connection>>();
  /** When each became idle, oldest first. */
  private readonly idle = new Map<Connection, number>();
  private readonly waiters = new Set<Waiter<Connection>>();
  private onEmpty: (() => void) | undefined;

  constructor(private readonly limits: Limits) {}

  stats(): { open: number; idle: number; waiting: number } {
    return { open: this.total, idle: this.idle.size, waiting: this.waiters.size };
  }

  takeIdle(tenantId: string, route: string): Connection | undefined {
    const connection = this.shares.get(tenantId)?.idle.findLast((one) => one.route === route);
    if (connection) this.unpark(connection);
    return connection;
  }

  /** Gives an idle connection, or `undefined` as the right to open one. End that with `park`, `discard` or `cancel`. */
  reserve(tenantId: string, route: string, deadline: number): Promise<Connection | undefined> {
    return new Promise((resolve, reject) => {
      const expire = () => {
        this.waiters.delete(waiter);
        const { maxConnections, maxConnectionsPerTenant, timeoutMs } = this.limits;
        const limits = `maxConnections is ${maxConnections}, maxConnectionsPerTenant ${maxConnectionsPerTenant}`;
        reject(
          new ReeveError("POOL_TIMEOUT", `no connection for ${tenantId} became free in ${timeoutMs} ms; ${limits}`),
        );
      };
      const waiter = {
        tenantId,
        route,
        since: now(),
        timer: setTimeout(expire, Math.max(deadline - now(), 0)),
        resolve,
        reject,
      };
      this.waiters.add(waiter);
      this.dispatch();
    });
  }

  park(connection: Connection): void {
    this.idle.set(connection, now());
    this.shares.get(connection.tenantId)?.idle.push(connection);
    this.dispatch();
  }

  isIdle(connection: Connection): boolean {
    return this.idle.has(connection);
  }

  discard(connection: Connection): void {
    if (this.isIdle(connection)) this.unpark(connection);
    void connection.close().then(() => this.cancel(connection.tenantId));
  }

  /** Gives back the right to a connection. */
  cancel(tenantId: string): void {
    this.count(tenantId, -1);
    if (--this.total === 0) this.onEmpty?.();
    this.dispatch();
  }

  discardIdleSince(time: number): void {
    for (const [connection, since] of this.idle) {
      if (since > time) break;
      this.discard(connection);
    }
  }

  /** Fails the waiting callers, and resolves when the last connection has been discarded. */
  drain(error: Error): Promise<void> {
    for (const waiter of this.waiters) {
      clearTimeout(waiter.timer);
      waiter.reject(error);
    }
    this.waiters.clear();
    this.discardIdleSince(Infinity);
    return this.total === 0 ? Promise.resolve() : new Promise((resolve) => (this.onEmpty = resolve));
  }

  private dispatch(): void {
    const [oldest] = this.waiters;
    if (!oldest) return;
    const reuse = ({ tenantId, route }: Waiter<Connection>) => this.takeIdle(tenantId, route);
    if (now() - oldest.since < OVERTAKE_MS) this.grant(reuse);
    this.grant((waiter) => reuse(waiter) ?? this.makeRoom(waiter.tenantId));
  }

  private grant(find: (waiter: Waiter<Connection>) => Connection | Promise<undefined> | undefined): void {
    for (const waiter of this.waiters) {
      if (this.idle.size === 0 && this.total >= this.limits.maxConnections) return;
      const found = find(waiter);
      if (!found) continue;
      this.waiters.delete(waiter);
      clearTimeout(waiter.timer);
      waiter.resolve(found);
    }
  }

  /** Takes a free place, or that of an idle connection once it has closed. */
  private makeRoom(tenantId: string): Promise<undefined> | undefined {
    const share = this.shares.get(tenantId);
    const hasItsShare = share !== undefined && share.count >= this.limits.maxConnectionsPerTenant;
    if (!hasItsShare && this.total < this.limits.maxConnections) {
      this.total++;
      this.count(tenantId, 1);
      return Promise.resolve(undefined);
    }
    const [victim] = hasItsShare ? share.idle : this.idle.keys();
    if (!victim) return undefined;
    this.unpark(victim);
    this.count(tenantId, 1);
    this.count(victim.tenantId, -1);
    return victim.close().then(() => undefined);
  }

  private unpark(connection: Connection): void {
    this.idle.delete(connection);
    const idle = this.shares.get(connection.tenantId)?.idle;
    idle?.splice(idle.lastIndexOf(connection), 1);
  }

  private count(tenantId: string, change: number): void {
    const share = this.shares.get(tenantId) ?? { count: 0, idle: [] };
    share.count += change;
    if (share.count === 0) this.shares.delete(tenantId);
    else this.shares.set(tenantId, share);
  }
}
