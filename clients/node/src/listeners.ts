// Keeps the tenant in the listeners of an emitter whose events come from a socket.
import type { EventEmitter } from "node:events";
import { bindContext, storage } from "./context";

type Listener = (...args: unknown[]) => unknown;
type Method = (event: string | symbol, listener: Listener) => EventEmitter;

const changed = new WeakSet<EventEmitter>();

/** From now on, each listener runs as the tenant that added it. Binding `emit` instead would ignore a `runAs`. */
export function bindListeners(emitter: EventEmitter): void {
  if (changed.has(emitter)) return;
  changed.add(emitter);
  const append: Method = emitter.on.bind(emitter);
  const prepend: Method = emitter.prependListener.bind(emitter);
  const remove: Method = emitter.removeListener.bind(emitter);
  // Tracing libraries wrap listeners too, so Node cannot be left to find ours by its `listener`.
  const added: { event: string | symbol; listener: Listener; wrapper: Listener }[] = [];

  const removeListener: Method = (event, listener) => {
    const index = added.findLastIndex((one) => one.event === event && [one.listener, one.wrapper].includes(listener));
    return remove(event, (index < 0 ? undefined : added.splice(index, 1)[0]?.wrapper) ?? listener);
  };
  const adding =
    (add: Method, once: boolean): Method =>
    (event, listener) => {
      // Node reports the wrong argument.
      if (typeof (listener as unknown) !== "function") return add(event, listener);
      const bound = bindContext(listener, storage.getStore());
      let hasRun = false;
      const wrapper: Listener = (...args) => {
        if (once && hasRun) return undefined;
        hasRun = true;
        if (once) removeListener(event, wrapper);
        return bound.apply(emitter, args);
      };
      added.push({ event, listener, wrapper });
      return add(event, Object.assign(wrapper, { listener }));
    };
  Object.assign(emitter, {
    on: adding(append, false),
    addListener: adding(append, false),
    once: adding(append, true),
    prependListener: adding(prepend, false),
    prependOnceListener: adding(prepend, true),
    removeListener,
    off: removeListener,
  });
}
