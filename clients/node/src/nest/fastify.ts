// Binds Fastify's sessions, which its plugins load and save in hooks, where middleware cannot see them.
import { contextOf } from "../request";
import { bindSession, markSession } from "../sessions";

export interface Fastify {
  addHook(name: string, hook: (request: object, reply: unknown, payload: unknown, done: () => void) => void): void;
}

/** Call it before the plugins are registered, so that a session is marked before their `onSend` saves it. */
export function bindFastifySessions(fastify: Fastify): void {
  fastify.addHook("preParsing", (request, _reply, _payload, done) => {
    const context = contextOf(request);
    if (context) bindSession(request, context);
    done();
  });
  fastify.addHook("onSend", (request, _reply, _payload, done) => {
    markSession(request);
    done();
  });
}
