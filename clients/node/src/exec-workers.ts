// A migration that loads the application's files must not take other tenants' jobs from their queues.
import { isUnderExec } from "./exec-tenant";
import { copiesOf } from "./libraries";
import type { Method } from "./methods";

/** Under `reeve rollout exec`, keeps every worker of the loaded BullMQ and Bull from taking a job. */
export function stopAllWorkers(): void {
  if (!isUnderExec) return;
  const classes = [
    ...copiesOf("bullmq", "dist/cjs/index.js").map(({ Worker }) => Worker),
    ...copiesOf("bull", "lib/queue.js"),
  ];
  for (const Class of classes) stopWorker((Class as { prototype?: object } | undefined)?.prototype ?? {});
}

/** The same for one worker or Bull queue, or for a prototype. It also stops a worker that is already connecting. */
export function stopWorker(worker: object): void {
  if (!isUnderExec) return;
  if ("processJobs" in worker) {
    const processJobs = (_index: unknown, finish: () => void) => {
      finish();
    };
    Object.assign(worker, { processJobs, getNextJob: () => Promise.resolve() });
  } else if ("moveToActive" in worker) {
    Object.assign(worker, {
      async moveToActive(this: { pause: Method }) {
        await this.pause(true);
      },
    });
  }
}
