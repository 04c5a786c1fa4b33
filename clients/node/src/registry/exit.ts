// Releases the passwords of a process that ends without `close`, so that rotations do not wait for it.
import { spawnSync } from "node:child_process";
import { join } from "node:path";
import type { SessionConfig } from "../config";
import type { Acknowledgement } from "./passwords";

export interface Release extends Pick<SessionConfig, "nodes" | "folder"> {
  acknowledgements: Acknowledgement[];
}

const SIGNALS = ["SIGTERM", "SIGINT"] as const;
/** The child limits its own call to 4 s. On a busy machine it may need much longer to start. */
const RELEASE_MS = 20_000;

const releases = new Set<() => void>();

/** The returned function cancels it. */
export function releaseAtExit({ nodes, folder }: SessionConfig, unreleased: () => Acknowledgement[]): () => void {
  // An exiting process can no longer wait for the network, but it can wait for a child.
  const release = () => {
    const input: Release = { nodes, folder, acknowledgements: unreleased() };
    // A bundle that is an ES module has no `__dirname`.
    if (input.acknowledgements.length === 0 || typeof __dirname === "undefined") return;
    spawnSync(process.execPath, [join(__dirname, "release.js")], {
      input: JSON.stringify(input),
      stdio: ["pipe", "ignore", "ignore"],
      env: { ...process.env, NODE_OPTIONS: "" },
      timeout: RELEASE_MS,
    });
  };
  if (releases.size === 0) {
    process.on("exit", releaseAll);
    // Process 1 ignores a signal that it does not handle, and so goes on using its passwords.
    if (process.pid !== 1) for (const signal of SIGNALS) process.prependOnceListener(signal, onSignal);
  }
  releases.add(release);
  return () => {
    if (!releases.delete(release) || releases.size > 0) return;
    process.off("exit", releaseAll);
    for (const signal of SIGNALS) process.off(signal, onSignal);
  };
}

function releaseAll(): void {
  for (const release of releases) release();
  releases.clear();
}

/** It is removed before it runs, so other listeners behave as if it had never been there. */
function onSignal(signal: NodeJS.Signals): void {
  if (process.listenerCount(signal) > 0) return;
  releaseAll();
  process.kill(process.pid, signal);
}
