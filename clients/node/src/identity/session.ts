// An authenticated channel to the registry. It enrolls if it must, and renews its certificate.
import { readFile } from "node:fs/promises";
import type { SessionConfig } from "../config";
import { detached } from "../context";
import { ConfigError, hasReason, messageOf, ReeveError } from "../errors";
import { Channel } from "../registry/channel";
import { type Calls, milliseconds } from "../registry/wire";
import { jittered, now, sleep } from "../time";
import { certificateRequest, newKey, rootsAfter } from "./certificates";
import { enroll } from "./enroll";
import { type Identity, IdentityFolder, identityOf } from "./folder";

const CHECK_MS = 5_000;
const RENEW_MS = 20_000;
/** Clocks jump and machines sleep, so the time to renew is checked again and again. */
const CHECK_EVERY_MS = 60_000;
const CHECK_MIN_MS = 1_000;
const LOCK_POLL_MS = 200;

export class Session {
  /** The roots that are trusted now, as PEM. */
  roots = "";
  private checkEveryMs = CHECK_EVERY_MS;
  private readonly folder: IdentityFolder;
  private readonly stop = new AbortController();
  private opening: Promise<Channel> | undefined;
  private renewing: Promise<void> | undefined;
  /** After the half at which the Rust client and the CLI renew, which lock the folder in another way. */
  private readonly renewAt = 0.55 + Math.random() / 10;

  constructor(private readonly config: SessionConfig) {
    this.folder = new IdentityFolder(config.folder);
  }

  /** Opens the channel on first use, and tries again after a failure. */
  channel(): Promise<Channel> {
    if (this.stop.signal.aborted) return Promise.reject(new ReeveError("CLOSED", "the client is closed"));
    this.opening ??= detached(() => this.open()).catch((error: unknown) => {
      this.opening = undefined;
      throw error;
    });
    return this.opening;
  }

  async call<Name extends keyof Calls>(
    name: Name,
    request: Calls[Name][0],
    deadline: number,
    accept?: readonly string[],
  ): Promise<Calls[Name][1]> {
    return (await this.channel()).call(name, request, deadline, accept);
  }

  async close(): Promise<void> {
    this.stop.abort();
    (await this.opening?.catch(() => undefined))?.close();
    await this.renewing;
  }

  private async open(): Promise<Channel> {
    const identity = await this.loadOrEnroll();
    const channel = new Channel(this.config.nodes, identity);
    this.roots = identity.roots;
    this.renewing = this.keepFresh(channel, identity);
    return channel;
  }

  private async loadOrEnroll(): Promise<Identity> {
    for (;;) {
      const saved = await this.folder.read();
      if (isValid(saved)) return saved;
      const token = await this.joinToken(saved);
      const unlock = await this.folder.lock().catch((error: unknown) => {
        throw new ConfigError(`the identity cannot be saved in ${this.folder.path}: ${messageOf(error)}`);
      });
      if (!unlock) {
        await sleep(LOCK_POLL_MS);
        continue;
      }
      try {
        if (isValid(await this.folder.read())) continue;
        const { nodes, oidcTokenFile } = this.config;
        const oidcToken = oidcTokenFile && (await readToken("OIDC token", oidcTokenFile));
        const enrolled = await enroll(nodes, token, oidcToken, await this.folder.pendingKey());
        await this.folder.write(enrolled);
        return enrolled;
      } finally {
        await unlock();
      }
    }
  }

  private async joinToken(expired: Identity | undefined): Promise<string> {
    const { joinToken, joinTokenFile, folder } = this.config;
    if (joinToken !== undefined) return joinToken;
    if (joinTokenFile !== undefined) return readToken("join token", joinTokenFile);
    const problem = expired ? `the certificate in ${folder} has expired` : `${folder} holds no client.crt`;
    throw new ConfigError(
      `${problem}; give a join token from \`reeve cluster join-token\`, or restart \`reeve dev\` and use its variables`,
    );
  }

  private async keepFresh(channel: Channel, identity: Identity): Promise<void> {
    while (!this.stop.signal.aborted) {
      try {
        const { notBefore, notAfter } = identity;
        const isDue = Date.now() >= notBefore + (notAfter - notBefore) * this.renewAt;
        const next = await this.next(channel, identity, (await this.isOutdated(channel, identity)) || isDue);
        if (next) {
          channel.use((identity = next));
          this.roots = next.roots;
          // This tells a CA rotation that the service has caught up.
          await this.isOutdated(channel, identity);
        }
      } catch (error) {
        if (hasReason(error, "CLOSED")) return;
        const expiry = new Date(identity.notAfter).toISOString();
        this.config.logger.warn(`the certificate, valid until ${expiry}, was not renewed: ${messageOf(error)}`);
      }
      const left = identity.notAfter - Date.now();
      const pause = left > 0 ? Math.min(left / 4, this.checkEveryMs) : this.checkEveryMs;
      await sleep(jittered(Math.max(pause, CHECK_MIN_MS)), this.stop.signal);
    }
  }

  /** Whether the cluster's issuing CA or roots have changed. */
  private async isOutdated(channel: Channel, { own, roots }: Identity): Promise<boolean> {
    const request = { certificateChainPem: own.chain, trustedRootsPem: roots };
    const response = await channel.call("CaService/CheckCertificate", request, now() + CHECK_MS).catch(() => undefined);
    if (response?.checkInterval) this.checkEveryMs = Math.min(milliseconds(response.checkInterval), CHECK_EVERY_MS);
    return response?.renew ?? false;
  }

  /** The identity that replaces this one. Of several processes with one folder, one renews and the others read the result. */
  private async next(channel: Channel, identity: Identity, mustRenew: boolean): Promise<Identity | undefined> {
    const newerOnDisk = async () => {
      const saved = await this.folder.read().catch(() => undefined);
      return saved && saved.notBefore >= identity.notBefore && saved.own.chain !== identity.own.chain
        ? saved
        : undefined;
    };
    if (!mustRenew) return newerOnDisk();
    // Without a writable folder, the renewal is kept in memory.
    const unlock = await this.folder.lock().catch(() => () => Promise.resolve());
    if (!unlock) return undefined;
    try {
      return (await newerOnDisk()) ?? (await this.renew(channel, identity));
    } finally {
      await unlock();
    }
  }

  private async renew(channel: Channel, old: Identity): Promise<Identity> {
    const key = newKey();
    const response = await channel.call(
      "AccessService/RenewCertificate",
      { csrPem: certificateRequest(key) },
      now() + RENEW_MS,
    );
    const renewed = identityOf(response.certificateChainPem, key, rootsAfter(response.certificateChainPem, old.roots));
    await this.folder.write(renewed).catch((error: unknown) => {
      this.config.logger.warn(`the renewed certificate is in use, but a restart will not find it: ${messageOf(error)}`);
    });
    return renewed;
  }
}

async function readToken(name: string, file: string): Promise<string> {
  const text = await readFile(file, "utf8").catch((error: unknown) => {
    throw new ConfigError(`the ${name} cannot be read: ${messageOf(error)}`);
  });
  return text.trim();
}

function isValid(identity: Identity | undefined): identity is Identity & { notAfter: number } {
  return identity !== undefined && identity.notAfter > Date.now();
}
