// Restores the tenant after an interceptor that continues from a shared queue or connection.
import type { CallHandler, ExecutionContext, NestInterceptor } from "@nestjs/common";
import { lastValueFrom, Observable } from "rxjs";
import { currentOr, storage, tenantIfAny } from "../context";
import { asTenant, PROBES } from "../isolation/probe";
import { type Finding, unsupported } from "../isolation/report";

type Intercept = (this: unknown, interceptors: NestInterceptor[] | undefined, ...rest: unknown[]) => unknown;

/** Where the route's handler is among the arguments after the interceptors. */
const HANDLER_AT = 3;

const changed = new WeakSet<object>();

/** No interceptor can be placed after those of a method, so this changes the class that runs them all. */
export function restoreInInterceptors(contextCreator: object): Finding {
  const { interceptorsConsumer: consumer } = contextCreator as { interceptorsConsumer: { intercept: Intercept } };
  changeClass(Object.getPrototypeOf(consumer) as typeof consumer);
  const [own, other] = PROBES;
  const losing: NestInterceptor = { intercept: (_, next) => asTenant(other, () => next.handle()) };
  const handler = () => Promise.resolve(tenantIfAny());
  const run = async () =>
    lastValueFrom((await consumer.intercept([losing, losing], [], {}, handler, handler)) as Observable<unknown>);
  const remedy = unsupported("a handler can run as another tenant after an interceptor");
  return { name: "interceptors", holds: async () => (await asTenant(own, run)) === own, remedy };
}

function changeClass(prototype: { intercept: Intercept }): void {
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
