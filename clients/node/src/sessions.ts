// Binds the sessions of Express and Fastify to the tenant at which the user signed in.
import type { ServerResponse } from "node:http";
import { type Context, originOf } from "./context";
import { TENANT_CLAIM } from "./logins";
import { hasMethods, wrapMethod } from "./methods";

type Session = Record<string, unknown>;

interface SessionRequest {
  session?: Session | null;
  user?: unknown;
  /** Set by `express-session`. */
  sessionStore?: { generate?(request: object): void };
  /** Set by `cookie-session`. */
  sessionOptions?: object;
  /** Fastify, with `@fastify/session` or `@fastify/secure-session`. */
  server?: {
    decryptSession?(cookie: string, request: object, done: () => void): void;
    createSecureSession?(data: object): Session;
  };
}

/** What the libraries store in an empty session. */
const METADATA = ["cookie", "__fastifySessionMetadata"];

/** The context against which each request's session was checked, and its tenant at that time. */
const checked = new WeakMap<object, { context: Context; id: string | undefined }>();
const loadedEarly = new WeakSet<object>();

/** Routes before the tenant's middleware write sessions that we cannot mark, so an unmarked one must be accepted. */
export function noteEarlySession(request: object): void {
  if ((request as SessionRequest).session) loadedEarly.add(request);
}

/**
 * Replaces the session with an empty one if it is another tenant's, or has no mark and so could be any tenant's.
 * With a response, it also marks the session when that is sent.
 */
export function bindSession(holder: object, context: Context, response?: ServerResponse): void {
  const request: SessionRequest = holder;
  const earlier = checked.get(request);
  if (earlier?.id || !originOf(context).bindsSession || !request.session) return;
  const id = context.tenant?.id;
  if (!id && !hasKnownLibrary(request)) return;
  checked.set(request, { context, id });
  const owner = request.session[TENANT_CLAIM];
  const needsMark = !earlier && !loadedEarly.has(request) && hasKnownLibrary(request) && hasData(request.session);
  if (owner === undefined ? needsMark : id && owner && owner !== id) replaceSession(request);
  if (earlier || !response) return;
  // Signing in replaces the session, so it is marked last, just before the session middleware saves it.
  for (const name of ["writeHead", "end"]) {
    wrapMethod(response, name, (send, ...args) => {
      markSession(request);
      return send(...args);
    });
  }
}

/** A socket has no response, and its handlers save the session themselves, so it is marked at once. */
export function bindSocketSession(request: object, context: Context): void {
  bindSession(request, context);
  markSession(request, true);
}

/** Records the tenant. `null` marks a session from a route without one, which the first tenant to use it takes over. */
export function markSession(request: object, evenIfEmpty = false): void {
  const { session } = request as SessionRequest;
  const context = checked.get(request)?.context;
  if (!context || !session || session[TENANT_CLAIM] || !(evenIfEmpty || hasData(session))) return;
  // A route with @NoTenant() has dropped the tenant by now.
  const owner = context.tenant?.id ?? null;
  if (session[TENANT_CLAIM] !== owner) session[TENANT_CLAIM] = owner;
}

/** Other libraries put a row of the database into `request.session`, and would not store the mark. */
function hasKnownLibrary({ sessionStore, sessionOptions, server }: SessionRequest): boolean {
  return Boolean(sessionStore ?? sessionOptions) || hasMethods(server, "createSecureSession");
}

function hasData(session: Session): boolean {
  const data = typeof session.data === "function" ? (session as { data(): object }).data() : session;
  return Object.keys(data).some((key) => !METADATA.includes(key));
}

function replaceSession(request: SessionRequest): void {
  const { sessionStore, server } = request;
  // Passport may have run before the tenant was known.
  if (request.session?.passport) request.user = undefined;
  if (sessionStore?.generate) sessionStore.generate(request);
  // An invalid cookie gives a new session at once. `regenerate` would end the session at its own tenant too.
  else if (server?.decryptSession) server.decryptSession("", request, () => undefined);
  else request.session = server?.createSecureSession?.({}) ?? {};
}
