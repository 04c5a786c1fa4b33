// Reads and replaces the files of an identity, in the same way as the Rust client and the CLI.
import { createPrivateKey } from "node:crypto";
import { mkdir, open, readFile, rename, rm, stat } from "node:fs/promises";
import { join } from "node:path";
import { ConfigError, messageOf } from "../errors";
import { spiffeId } from "../registry/channel";
import { certificates, newKey } from "./certificates";

/** A lock that is older belongs to a process that has died. */
const LOCK_STALE_MS = 60_000;

export interface Identity {
  roots: string;
  own: { chain: string; key: string; cluster: string };
  /** Milliseconds since 1970. */
  notBefore: number;
  notAfter: number;
}

export function identityOf(chain: string, key: string, roots: string): Identity {
  const [leaf] = certificates(chain);
  if (!leaf) throw new Error("client.crt holds no certificate");
  if (certificates(roots).length === 0) throw new Error("root.crt holds no certificate");
  if (!leaf.checkPrivateKey(createPrivateKey(key))) throw new Error("client.key is not the key of client.crt");
  const cluster = spiffeId(leaf.subjectAltName)?.cluster;
  if (!cluster) throw new Error("client.crt was not issued by a Reeve cluster");
  return {
    roots,
    own: { chain, key, cluster },
    notBefore: Date.parse(leaf.validFrom),
    notAfter: Date.parse(leaf.validTo),
  };
}

export class IdentityFolder {
  private readonly chain: string;
  private readonly key: string;
  private readonly roots: string;

  constructor(readonly path: string) {
    this.chain = join(path, "client.crt");
    this.key = join(path, "client.key");
    this.roots = join(path, "root.crt");
  }

  /** `undefined` if the folder has no certificate. */
  async read(): Promise<Identity | undefined> {
    const read = async (key: string) =>
      identityOf(await readFile(this.chain, "utf8"), await readFile(key, "utf8"), await readFile(this.roots, "utf8"));
    const completeRenewal = async () => {
      const identity = await read(`${this.key}.next`);
      await this.replace(this.key);
      return identity;
    };
    try {
      // The last attempt is for another process that completed the renewal in between.
      return await read(this.key)
        .catch(completeRenewal)
        .catch(() => read(this.key));
    } catch (error) {
      if (codeOf(error) === "ENOENT" && (error as NodeJS.ErrnoException).path === this.chain) return undefined;
      throw new ConfigError(`the identity in ${this.path} cannot be used: ${messageOf(error)}`);
    }
  }

  /** The key for an enrollment. It is saved first: only the same key can use the token again after a lost response. */
  async pendingKey(): Promise<string> {
    const saved = await readFile(`${this.key}.next`, "utf8").catch(() => "");
    if (saved.includes("-----END PRIVATE KEY-----")) return saved;
    const key = newKey();
    await this.stage(this.key, key);
    return key;
  }

  /** All files are on disk before the first is renamed, so `read` can complete this after a crash. */
  async write({ roots, own }: Identity): Promise<void> {
    await this.stage(this.roots, roots);
    await this.stage(this.key, own.key);
    await this.stage(this.chain, own.chain);
    for (const file of [this.roots, this.chain, this.key]) await this.replace(file);
  }

  /** Returns the function that unlocks, or `undefined` while another process has the lock. Throws if nothing can be written. */
  async lock(): Promise<(() => Promise<void>) | undefined> {
    const lock = `${this.chain}.lock.d`;
    const unlock = () => rm(lock, { recursive: true, force: true });
    await mkdir(this.path, { recursive: true, mode: 0o700 });
    try {
      await mkdir(lock);
      return unlock;
    } catch (error) {
      if (codeOf(error) !== "EEXIST") throw error;
      const locked = await stat(lock).catch(() => undefined);
      if (locked && Date.now() - locked.mtimeMs > LOCK_STALE_MS) await unlock();
      return undefined;
    }
  }

  private async stage(file: string, text: string): Promise<void> {
    const part = `${file}.${process.pid}.part`;
    const handle = await open(part, "w", 0o600);
    try {
      // A renewal by root must not lock out the folder's owner.
      const before = await stat(file).catch(() => undefined);
      if (before && process.getuid?.() === 0) await handle.chown(before.uid, before.gid);
      await handle.writeFile(text);
      await handle.sync();
    } finally {
      await handle.close();
    }
    await rename(part, `${file}.next`);
  }

  private async replace(file: string): Promise<void> {
    await rename(`${file}.next`, file).catch((error: unknown) => {
      // A reader has done it.
      if (codeOf(error) !== "ENOENT") throw error;
    });
  }
}

function codeOf(error: unknown): string | undefined {
  return (error as NodeJS.ErrnoException).code;
}
