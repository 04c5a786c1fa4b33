// Keeps the tenant in the listeners of an emitter whose events come from a socket.
import type { EventEmitter } from "node:events";
import { bindContext, storage } from "./context";

type Listener = (...args: unknown[]) => unknown;
type Method = (this: EventEmitter, event: string | symbol, listener: Listener) => EventEmitter;

interface Original {
  append: Method;
  prepend: Method;
  remove: Method;
  /** Tracing libraries wrap listeners too, so Node cannot be left to find ours by its `listener`. */
  added: { event: string | symbol; listener: Listener; wrapper: Listener }[];
}

const ORIGINAL = Symbol("reeve:listeners");

type Changed = EventEmitter & { [ORIGINAL]: Original };

function removeListener(this: Changed, event: string | symbol, listener: Listener): EventEmitter {
  const { remove, added } = this[ORIGINAL];
  const index = added.findLastIndex((one) => one.event === event && [one.listener, one.wrapper].includes(listener));
  return remove.call(this, event, (index < 0 ? undefined : added.splice(index, 1)[0]?.wrapper) ?? listener);
}

function adding(where: "append" | "prepend", once: boolean) {
  return function (this: Changed, event: string | symbol, listener: Listener): EventEmitter {
    const { [where]: add, added } = this[ORIGINAL];
    // Node reports the wrong argument.
    if (typeof (listener as unknown) !== "function") return add.call(this, event, listener);
    const bound = bindContext(listener, storage.getStore());
    let hasRun = false;
    const wrapper: Listener = (...args) => {
      if (once && hasRun) return undefined;
      hasRun = true;
      if (once) removeListener.call(this, event, wrapper);
      return bound.apply(this, args);
    };
    added.push({ event, listener, wrapper });
    return add.call(this, event, Object.assign(wrapper, { listener }));
  };
}

/** Shared by all emitters, because making them for each request was the package's largest cost. */
const METHODS = {
  on: adding("append", false),
  addListener: adding("append", false),
  once: adding("append", true),
  prependListener: adding("prepend", false),
  prependOnceListener: adding("prepend", true),
  removeListener,
  off: removeListener,
};

/** From now on, each listener runs as the tenant that added it. Binding `emit` instead would ignore a `runAs`. */
export function bindListeners(emitter: EventEmitter): void {
  if (ORIGINAL in emitter) return;
  const {
    on: append,
    prependListener: prepend,
    removeListener: remove,
  } = emitter as Record<keyof typeof METHODS, Method>;
  Object.assign(emitter, METHODS, { [ORIGINAL]: { append, prepend, remove, added: [] } });
}
