// Feeds the directory from one stream of changes, which resumes on any node.
import { messageOf } from "../errors";
import { jittered, now, sleep } from "../time";
import { type Channel, refusalOf } from "./channel";
import type { Directory } from "./directory";
import { milliseconds, type WatchEvent, watchReader } from "./wire";

/** A bookmark arrives every second. */
const SILENCE_MAX_MS = 3_000;
/** A node that has had no quorum for so long is left. An election takes less. */
const STALENESS_MAX_MS = 5_000;
const PAUSE_MIN_MS = 50;
const PAUSE_MAX_MS = 2_000;

export async function watch(
  channel: Channel,
  directory: Directory,
  network: string,
  signal: AbortSignal,
): Promise<void> {
  let pause = PAUSE_MIN_MS;
  while (!signal.aborted) {
    const began = now();
    await follow(channel, directory, network, signal);
    pause = now() - began > 2 * STALENESS_MAX_MS ? PAUSE_MIN_MS : Math.min(pause * 2, PAUSE_MAX_MS);
    await sleep(jittered(pause), signal);
  }
}

/** Resolves when the stream has ended, for whatever reason. */
function follow(channel: Channel, directory: Directory, network: string, signal: AbortSignal): Promise<void> {
  const { node, stream } = channel.watch({ afterRevision: directory.revision, network, externalCaOnce: true });
  const resolutionOf = watchReader();
  const listed = new Set<string>();
  let inContact = now();
  let isOpen = true;

  function apply({ initial, initialDone, delta, bookmark, compacted }: WatchEvent): void {
    if (!bookmark) inContact = now();
    if (initial) {
      listed.add(initial.tenantId);
      directory.update(resolutionOf(initial));
    } else if (initialDone) {
      directory.finishListing(initialDone.revision, listed);
      listed.clear();
    } else if (delta) {
      directory.applyDelta(delta.revision, delta.changed.map(resolutionOf), delta.removedTenantIds);
    } else if (bookmark?.freshness?.staleness) {
      const asOf = now() - milliseconds(bookmark.freshness.staleness);
      inContact = Math.max(inContact, asOf);
      directory.confirm(bookmark.freshness.revision, asOf);
    } else if (compacted) {
      directory.revision = 0;
    }
  }

  return new Promise((resolve) => {
    const close = () => {
      isOpen = false;
      clearTimeout(silence);
      signal.removeEventListener("abort", close);
      stream.cancel();
      resolve();
    };
    const leave = (error: unknown, isRefusal = false) => {
      if (!isOpen) return;
      directory.watchFailed(channel.describe(node, error), isRefusal);
      channel.avoid(node);
      close();
    };
    const silence = setTimeout(() => leave(new Error("it stopped responding")), SILENCE_MAX_MS);
    signal.addEventListener("abort", close);
    stream.on("error", (error) => leave(error, refusalOf(error) !== undefined));
    // A failed stream emits its error first.
    stream.on("end", close);
    stream.on("data", (event: WatchEvent) => {
      if (!isOpen) return;
      silence.refresh();
      try {
        apply(event);
      } catch (error) {
        directory.revision = 0;
        leave(new Error(`a change cannot be read: ${messageOf(error)}`));
      }
      // While the listing is queued, another node would only queue it again.
      if (directory.revision > 0 && now() - inContact > STALENESS_MAX_MS)
        leave(new Error("it has no contact with a quorum"));
    });
  });
}
