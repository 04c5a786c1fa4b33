// Fetches tenants' passwords, and tells the registry when this process no longer uses one.
import { randomBytes } from "node:crypto";
import { hostname } from "node:os";
import { hasReason } from "../errors";
import type { Resolution } from "../tenant";
import { jittered, now, sleep, within } from "../time";
import type { Channel } from "./channel";
import type { Calls, Credential } from "./wire";

/** So that an operator can find this process. The end of a pod's name is what sets it apart. */
const HOST = hostname()
  .replace(/[^\w-].*/, "")
  .slice(-30);
/** An unused password is kept for so long, so that connections can be opened during a registry outage. */
const KEEP_MS = 30 * 60_000;
const SWEEP_EVERY_MS = 60_000;
const CALL_MS = 5_000;
const RETRY_MS = 1_000;
const SENDERS_MAX = 16;

/** The registry knows each under a name of its own, so that releasing one never affects a later one. */
interface Password {
  tenantId: string;
  version: number;
  instance: string;
  placement: number;
  value: Promise<Credential> | undefined;
  leases: number;
  lastUsed: number;
}

export interface Lease {
  credential(): Promise<Credential>;
  release(): void;
}

export type Acknowledgement = Calls["ResolverService/AcknowledgeCredential"][0];

/** The version after its own means that this name holds none. */
function acknowledgementOf({ tenantId, instance, version }: Password): Acknowledgement {
  return { tenantId, instance, version: version + 1 };
}

export class Passwords {
  /** Names this process to the registry and to PostgreSQL. */
  readonly process = `reeve-${randomBytes(8).toString("hex")}`;
  private fetched = 0;
  private readonly current = new Map<string, Password>();
  private readonly held = new Set<Password>();
  private readonly released: Password[] = [];
  private readonly senders = new Set<Promise<void>>();
  private readonly sweeper = setInterval(() => this.dropUnused(now() - KEEP_MS), SWEEP_EVERY_MS).unref();

  constructor(private readonly call: Channel["call"]) {}

  lease(resolution: Resolution, deadline: number): Lease {
    const { tenant, credentialVersion: version, placement } = resolution;
    this.changed(tenant.id, resolution);
    const password = this.current.get(tenant.id) ?? {
      tenantId: tenant.id,
      version,
      instance: `${HOST}.${this.process}.${++this.fetched}`,
      placement,
      value: undefined,
      leases: 0,
      lastUsed: now(),
    };
    this.current.set(tenant.id, password);
    password.leases++;
    return {
      credential: () => (password.value ??= this.fetch(password, deadline)),
      release: () => {
        password.lastUsed = now();
        if (--password.leases === 0 && this.current.get(tenant.id) !== password) this.acknowledge(password);
      },
    };
  }

  /** Drops the tenant's password, unless it is still the one in force. */
  changed(id: string, resolution: Resolution | undefined): void {
    const password = this.current.get(id);
    if (!password) return;
    const isInForce = resolution?.credentialVersion === password.version && resolution.placement === password.placement;
    if (!isInForce || resolution.state !== "active") this.drop(password);
  }

  /** The acknowledgements that this process would owe if it ended now. */
  unreleased(): Acknowledgement[] {
    return [...this.held].map(acknowledgementOf);
  }

  /** Without these acknowledgements, each tenant's next rotation would wait for its whole grace period. */
  async close(): Promise<void> {
    clearInterval(this.sweeper);
    this.dropUnused(Infinity);
    await within(CALL_MS, Promise.all(this.senders));
  }

  private async fetch(password: Password, deadline: number): Promise<Credential> {
    const { tenantId, version, instance } = password;
    this.held.add(password);
    try {
      return await this.call("ResolverService/GetCredential", { tenantId, version, instance }, deadline);
    } catch (error) {
      password.value = undefined;
      throw error;
    }
  }

  private dropUnused(before: number): void {
    for (const password of this.current.values()) {
      if (password.leases === 0 && password.lastUsed < before) this.drop(password);
    }
  }

  private drop(password: Password): void {
    this.current.delete(password.tenantId);
    if (password.leases === 0) this.acknowledge(password);
  }

  private acknowledge(password: Password): void {
    this.released.push(password);
    this.startSender();
  }

  private startSender(): void {
    if (this.senders.size >= SENDERS_MAX || this.released.length === 0) return;
    const sender = this.send().finally(() => {
      this.senders.delete(sender);
      this.startSender();
    });
    this.senders.add(sender);
  }

  private async send(): Promise<void> {
    for (let next = this.released.shift(); next; next = this.released.shift()) {
      try {
        await this.call("ResolverService/AcknowledgeCredential", acknowledgementOf(next), now() + CALL_MS);
        this.held.delete(next);
      } catch (error) {
        // A refusal, as for a deleted tenant, would only be repeated.
        if (!hasReason(error, "REGISTRY_UNAVAILABLE")) {
          this.held.delete(next);
          continue;
        }
        this.released.push(next);
        await sleep(jittered(RETRY_MS));
      }
    }
  }
}
