// Gives each tenant its own copy of every saga of @nestjs/cqrs.
import { defer, filter, groupBy, isObservable, merge, mergeMap, type Observable } from "rxjs";
import { tenantIfAny } from "../context";
import { wrapMethod } from "../methods";

type Saga = (events: Observable<unknown>) => Observable<unknown>;

/** In one shared copy, `concatMap` or `debounceTime` would send a command as the tenant of an earlier event. */
export function splitSagas(eventBus: object): void {
  wrapMethod(eventBus, "registerSaga", (register, saga: Saga, ...rest) =>
    // NestJS names the saga in its errors.
    register(Object.defineProperty(perTenant(saga), "name", { value: saga.name }), ...rest),
  );
}

function perTenant(saga: Saga): (events: Observable<unknown>) => unknown {
  return (events) => {
    // Copies of a saga that follows only a timer or another source would repeat its commands.
    let readsEvents = false;
    const withoutTenant: unknown = saga(
      defer(() => {
        readsEvents = true;
        return events.pipe(filter(() => !tenantIfAny()));
      }),
    );
    // NestJS reports this mistake.
    if (!isObservable(withoutTenant)) return withoutTenant;
    const ofTenants = events.pipe(
      filter(() => readsEvents && tenantIfAny() !== undefined),
      groupBy(() => tenantIfAny()?.id),
      mergeMap((own) => saga(own)),
    );
    return merge(withoutTenant, ofTenants);
  };
}
