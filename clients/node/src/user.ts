// The application's user, whom the database audit reads from a session's `application_name`.
import { createHash } from "node:crypto";
import type { ServerResponse } from "node:http";
import { type Context, forkContext, processContext, storage } from "./context";

/** `null`, `undefined` and the empty string stand for no user. */
export type UserId = string | number | bigint | null | undefined;

export interface UserOptions {
  /** The id of the request's user, for the database audit. It is called before each statement, so it must be quick. */
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- the request's type is the framework's
  auditUser?: (request: any) => UserId;
}

/** @internal */
export const USER_PREFIX = "user:";
/** PostgreSQL cuts off the rest of an `application_name`. */
const NAME_BYTES_MAX = 63;
const HASH_DIGITS = 32;
const SHORTENED = new RegExp(`~[0-9a-f]{${HASH_DIGITS}}$`);

/** Names this user in the database audit, for `run` and everything that it starts. Call it inside `runAs`. */
export async function runAsUser<T>(id: UserId, run: () => T): Promise<Awaited<T>> {
  // Awaited inside, because a query builder runs only when it is awaited.
  return await storage.run(contextWithUser(id), async () => await run());
}

/** @internal */
export function contextWithUser(id: UserId): Context {
  const current = storage.getStore();
  return { ...(current ? forkContext(current) : processContext()), user: () => id };
}

/**
 * The user ends with the response, because a timer or worker that the request started may go on to work for others.
 * A client that hangs up does not end it.
 * @internal
 */
export function requestUser({ auditUser }: UserOptions, request: object, response: ServerResponse): Context["user"] {
  return auditUser && (() => (response.writableEnded ? undefined : auditUser(request)));
}

/** @internal */
export function currentUser(): string | undefined {
  const context = storage.getStore();
  if (!context?.user) return undefined;
  try {
    // A query that the application's function starts must not call that function again.
    const id = storage.run({ ...context, user: undefined }, context.user);
    if (!["string", "number", "bigint"].includes(typeof id) || Number.isNaN(id)) return undefined;
    const text = String(id);
    // Half of a surrogate pair has no encoding.
    return text === "" || /\p{Surrogate}/u.test(text) ? undefined : text;
  } catch {
    // `request.user.id` throws until the user has been authenticated.
    return undefined;
  }
}

/**
 * An id that does not fit becomes its start, `~` and a hash. So does one that looks like that, to keep the two apart.
 * @internal
 */
export function applicationName(id: string): string {
  const whole = USER_PREFIX + encodeURIComponent(id);
  if (whole.length <= NAME_BYTES_MAX && !SHORTENED.test(id)) return whole;
  const end = `~${createHash("sha256").update(id).digest("hex").slice(0, HASH_DIGITS)}`;
  let start = USER_PREFIX;
  for (const character of id) {
    const longer = start + encodeURIComponent(character);
    if (longer.length + end.length > NAME_BYTES_MAX) break;
    start = longer;
  }
  return start + end;
}
