// The program that `releaseAtExit` runs. It reads a `Release` from standard input.
import { json } from "node:stream/consumers";
import { Session } from "../identity/session";
import { now } from "../time";
import type { Release } from "./exit";

const CALL_MS = 4_000;

async function main(): Promise<void> {
  const { acknowledgements, ...config } = (await json(process.stdin)) as Release;
  const session = new Session({ ...config, logger: console });
  const deadline = now() + CALL_MS;
  await Promise.allSettled(
    acknowledgements.map((request) => session.call("ResolverService/AcknowledgeCredential", request, deadline)),
  );
  await session.close();
}

void main();
