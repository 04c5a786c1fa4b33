// A `Reeve` without a registry, for unit tests.
import { createHash } from "node:crypto";
import type { Backend, Health, Login } from "./backend";
import { type Key, keyOf } from "./claims";
import type { Limits } from "./config";
import { testing } from "./context";
import { ConfigError } from "./errors";
import { Reeve, replacement } from "./reeve";
import {
  notFound,
  type Resolution,
  serves,
  type Serving,
  type Settings,
  type Tenant,
  unlistedResolution,
} from "./tenant";
import { type Deadline, verdict, waitForPrimary } from "./waiting";

export { assertNoLeaks, type LeakCheck, LeakError, type Reply, type TenantClient } from "./leaks";

export interface FakeTenant {
  slug: string;
  domains?: readonly string[];
  /** `x-tenant: cho-ray` */
  headers?: readonly string[];
  /** `issuer|subject` */
  subjects?: readonly string[];
  settings?: Settings;
  /** Default `test`. */
  channel?: string;
  labels?: Readonly<Record<string, string>>;
  /** As made by `reeve restore --as`. */
  isCopy?: boolean;
  /** Default `active`. While it is `switching`, open transactions go on and new ones wait, as in a move. */
  state?: "active" | "suspended" | "unavailable" | "switching";
  /** Where its queries go. Without it they fail. */
  databaseUrl?: string;
}

export class FakeReeve extends Reeve {
  private readonly backend: FakeBackend;

  constructor({ tenants = [], ...limits }: { tenants?: readonly FakeTenant[] } & Partial<Limits> = {}) {
    const backend = new FakeBackend();
    super(limits, backend);
    this.backend = backend;
    for (const tenant of tenants) this.setTenant(tenant);
  }

  /** Adds a tenant, or changes the given fields of the one with this slug. */
  setTenant(tenant: FakeTenant): Tenant {
    return this.backend.set(tenant);
  }

  removeTenant(slug: string): void {
    this.backend.remove(slug);
  }
}

/**
 * Lets tests that know nothing of tenants run unchanged. Call it in a setup file; the returned function undoes it.
 *
 * Each `Reeve` made afterwards has only this tenant. It is current outside requests, and in requests that name none.
 */
export function useDefaultTenant(tenant: Partial<FakeTenant> = {}): () => void {
  const given = { slug: "test", ...tenant };
  testing.tenant = new FakeBackend().set(given);
  replacement.backend = () => {
    const backend = new FakeBackend();
    backend.set(given);
    return backend;
  };
  return () => {
    testing.tenant = replacement.backend = undefined;
  };
}

class FakeBackend implements Backend {
  onChange: Backend["onChange"] = () => undefined;
  private readonly tenants = new Map<string, { given: FakeTenant; resolution: Resolution }>();

  set(change: FakeTenant): Tenant {
    const old = this.tenants.get(change.slug);
    const given = { ...old?.given, ...change };
    const { slug, domains = [], headers = [], subjects = [], settings = {}, state = "active" } = given;
    const id = `t_${createHash("sha256").update(slug).digest("hex").slice(0, 12)}`;
    const names = [
      { id },
      { slug },
      ...domains.map((domain) => ({ domain })),
      ...headers.map((header) => ({ header })),
      ...subjects.map((subject) => ({ subject })),
    ];
    const keys = names.map(keyOf);
    const taken = keys.find((key) => (this.lookUp(key)?.tenant.id ?? id) !== id);
    if (taken) throw new ConfigError(`another tenant has the ${taken}`);
    const tenant = Object.freeze({
      id,
      slug,
      region: "test",
      schemaVersion: 1,
      settings: Object.freeze({ ...settings }),
    });
    const resolution: Resolution = {
      ...unlistedResolution(tenant, keys),
      state: state === "suspended" ? state : "active",
      channel: given.channel ?? "test",
      labels: given.labels ?? {},
      isCopy: given.isCopy ?? false,
      placement: (old?.resolution.placement ?? 0) + Number(given.databaseUrl !== old?.given.databaseUrl),
      write: state === "unavailable" || state === "switching" ? undefined : { host: "fake", port: 0 },
      changingPrimary: state === "switching",
      switching: state === "switching",
    };
    this.tenants.set(slug, { given, resolution });
    this.onChange(id, resolution);
    return resolution.tenant;
  }

  remove(slug: string): void {
    const id = this.tenants.get(slug)?.resolution.tenant.id;
    this.tenants.delete(slug);
    if (id) this.onChange(id, undefined);
  }

  ready(): Promise<void> {
    return Promise.resolve();
  }

  cached(key: Key): Serving | undefined {
    const found = this.lookUp(key);
    return serves(found) ? found : undefined;
  }

  find(key: Key, deadline: Deadline): Promise<Serving> {
    return waitForPrimary(() => {
      const found = this.lookUp(key);
      return found ? verdict(found) : { error: notFound(key) };
    }, deadline);
  }

  keysOf(key: Key): readonly Key[] {
    return this.lookUp(key)?.keys ?? [];
  }

  refresh(): void {
    // Nothing is cached.
  }

  resolutions(): Promise<Resolution[]> {
    return Promise.resolve(this.all());
  }

  login({ tenant: { slug } }: Serving): Login {
    const connectionString = this.tenants.get(slug)?.given.databaseUrl;
    const missing = () => Promise.reject(new ConfigError(`the fake tenant ${slug} has no databaseUrl`));
    return {
      config: () => (connectionString ? Promise.resolve({ connectionString }) : missing()),
      release: () => undefined,
    };
  }

  health(): Health {
    return { status: "up", tenants: this.tenants.size };
  }

  close(): Promise<void> {
    return Promise.resolve();
  }

  private all(): Resolution[] {
    return [...this.tenants.values()].map(({ resolution }) => resolution);
  }

  private lookUp(key: Key): Resolution | undefined {
    return this.all().find(({ keys }) => keys.includes(key));
  }
}
