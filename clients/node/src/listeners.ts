// Keeps the tenant in the listeners of an emitter whose events come from a socket.
import type { EventEmitter } from "node:events";
import { IncomingMessage, ServerResponse } from "node:http";
import { bindContext, storage } from "./context";

type Listener = (...args: unknown[]) => unknown;
type Method = (this: object, event: string | symbol, listener: Listener) => unknown;
type Methods = Record<(typeof NAMES)[number], Method>;

interface Added {
  event: string | symbol;
  listener: Listener;
  wrapper: Listener;
}

/** Methods that replace an object's own. They change nothing for an emitter that is not in `emitters`. */
interface Binding {
  methods: Methods;
  /** Tracing libraries wrap listeners too, so Node cannot be left to find ours by its `listener`. */
  emitters: WeakMap<object, Added[]>;
}

const NAMES = ["on", "addListener", "once", "prependListener", "prependOnceListener", "removeListener", "off"] as const;

const changed = new WeakSet<EventEmitter>();
const ofClass = new Map<object, Binding>();

/** From now on, each listener runs as the tenant that added it. Binding `emit` instead would ignore a `runAs`. */
export function bindListeners(emitter: EventEmitter): void {
  if (changed.has(emitter)) return;
  changed.add(emitter);
  (inheritedBinding(emitter) ?? replaceMethods(emitter)).emitters.set(emitter, []);
}

/** Adding properties to each request and response of Express is slow, so their classes are changed, once. */
function inheritedBinding(emitter: EventEmitter): Binding | undefined {
  const prototype = [IncomingMessage, ServerResponse].find((Class) => emitter instanceof Class)?.prototype;
  if (!prototype) return undefined;
  const binding = ofClass.get(prototype) ?? replaceMethods(prototype);
  ofClass.set(prototype, binding);
  // Another library's method may not call the class's.
  return NAMES.every((name) => (emitter as unknown as Methods)[name] === binding.methods[name]) ? binding : undefined;
}

function replaceMethods(holder: object): Binding {
  const original = Object.fromEntries(NAMES.map((name) => [name, (holder as Methods)[name]])) as Methods;
  const emitters = new WeakMap<object, Added[]>();

  const removeListener: Method = function (event, listener) {
    const added = emitters.get(this) ?? [];
    const index = added.findLastIndex((one) => one.event === event && [one.listener, one.wrapper].includes(listener));
    const wrapper = index < 0 ? undefined : added.splice(index, 1)[0]?.wrapper;
    return original.removeListener.call(this, event, wrapper ?? listener);
  };
  const adding = (name: keyof Methods, add: Method, once: boolean): Method =>
    function (event, listener) {
      const added = emitters.get(this);
      // Node reports the wrong argument.
      if (!added || typeof (listener as unknown) !== "function") return original[name].call(this, event, listener);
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
  const methods = {
    on: adding("on", original.on, false),
    addListener: adding("addListener", original.on, false),
    once: adding("once", original.on, true),
    prependListener: adding("prependListener", original.prependListener, false),
    prependOnceListener: adding("prependOnceListener", original.prependListener, true),
    removeListener,
    off: removeListener,
  };
  Object.assign(holder, methods);
  return { methods, emitters };
}
