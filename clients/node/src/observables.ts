// RxJS runs a subscriber's operators as the tenant that emits, which need not be the one that subscribed.
import { type MonoTypeOperatorFunction, Observable } from "rxjs";
import { bindContext, currentTenant, storage, tenantIfAny } from "./context";

const tenantId = () => storage.getStore()?.tenant?.id;

/** Drops the values that the subscriber's own tenant did not emit. */
export function sameTenant<T>(): MonoTypeOperatorFunction<T> {
  return (source) =>
    new Observable((subscriber) => {
      const { id } = currentTenant();
      const context = storage.getStore();
      return source.subscribe({
        next: (value) => {
          if (tenantIfAny()?.id === id) subscriber.next(value);
        },
        error: (error: unknown) => subscriber.error(error),
        // Operators such as `toArray` emit at the end.
        complete: bindContext(() => subscriber.complete(), context),
      });
    });
}

/** Passes on every value, whoever emitted it, and runs the operators after it as the subscriber's tenant. */
export function asSubscriber<T>(): MonoTypeOperatorFunction<T> {
  return (source) =>
    new Observable((subscriber) => {
      const context = storage.getStore();
      return source.subscribe({
        next: bindContext((value: T) => subscriber.next(value), context),
        error: bindContext((error: unknown) => subscriber.error(error), context),
        complete: bindContext(() => subscriber.complete(), context),
      });
    });
}

/**
 * Ends with `refuse`'s error at the first value or error that was not emitted as the tenant that is current now.
 *
 * One that was emitted with no tenant is refused too: it may be another tenant's row, from a callback that lost its context.
 */
export function refuseOtherTenants<T>(source: Observable<T>, refuse: (cause?: unknown) => Error): Observable<T> {
  const context = storage.getStore();
  const id = tenantId();
  return new Observable((subscriber) => {
    const fail = bindContext((error: unknown) => subscriber.error(error), context);
    return source.subscribe({
      next: (value) => {
        if (tenantId() === id) subscriber.next(value);
        else if (!subscriber.closed) fail(refuse());
      },
      error: (error: unknown) => fail(tenantId() === id ? error : refuse(error)),
      complete: bindContext(() => subscriber.complete(), context),
    });
  });
}
