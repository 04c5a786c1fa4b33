// Restores the tenant after an interceptor that continues from a shared queue or connection.
import type { CallHandler, ExecutionContext, NestInterceptor } from "@nestjs/common";
import { Observable } from "rxjs";
import { currentOr, storage } from "../context";

type Intercept = (this: unknown, interceptors: NestInterceptor[] | undefined, ...rest: unknown[]) => unknown;

/** Where the route's handler is among the arguments after the interceptors. */
const HANDLER_AT = 3;

const changed = new WeakSet<object>();

/** No interceptor can be placed after those of a method, so this changes the class that runs them all. */
export function restoreInInterceptors(contextCreator: object): void {
  const { interceptorsConsumer: consumer } = contextCreator as { interceptorsConsumer: object };
  const prototype = Object.getPrototypeOf(consumer) as { intercept: Intercept };
  if (changed.has(prototype)) return;
  changed.add(prototype);
  const { intercept } = prototype;
  prototype.intercept = function (interceptors, ...rest) {
    const own = storage.getStore();
    // A single interceptor is the module's own.
    if (!own || !interceptors || interceptors.length < 2) return intercept.call(this, interceptors, ...rest);
    const restore = <T>(run: () => T) => storage.run(currentOr(own), run);
    // NestJS emits the handler's result in the context that called `handle` or subscribed.
    const restored = (next: CallHandler): CallHandler => ({
      handle() {
        const result = restore(() => next.handle());
        return new Observable((subscriber) => restore(() => result.subscribe(subscriber)));
      },
    });
    const restoring = interceptors.map((interceptor) => ({
      intercept: (execution: ExecutionContext, next: CallHandler) =>
        restore(() => interceptor.intercept(execution, restored(next))),
    }));
    const handler = rest[HANDLER_AT] as () => unknown;
    return intercept.call(this, restoring, ...rest.with(HANDLER_AT, () => restore(handler)));
  };
}
