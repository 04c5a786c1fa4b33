// Gives each tenant its own copy of every saga of @nestjs/cqrs.
import { defer, filter, groupBy, isObservable, merge, mergeMap, type Observable, Subject } from "rxjs";
import { tenantIfAny } from "../context";
import { asTenant, callsOf, intercept, PROBES } from "../isolation/probe";
import { type Finding, unsupported } from "../isolation/report";
import { wrapMethod } from "../methods";
import { type Provided, withMethods } from "./providers";

type Saga = (events: Observable<unknown>) => Observable<unknown>;

const changed = new WeakSet<object>();

/** In one shared copy, `concatMap` or `debounceTime` would send a command as the tenant of an earlier event. */
export function splitSagas(providers: Provided[]): Finding[] {
  return withMethods(providers, "registerSagas", "publishAll").map((eventBus) => {
    if (!changed.has(eventBus)) changeBus(eventBus);
    const remedy = unsupported("one copy of a saga gets the events of two tenants");
    return { name: "@nestjs/cqrs", holds: () => copiesSagas(eventBus), remedy };
  });
}

async function copiesSagas(eventBus: { registerSaga?: (saga: Saga) => void }): Promise<boolean> {
  let copies = 0;
  const counting: Saga = (events) => (copies++, events);
  const [call] = await callsOf(PROBES[0], () => eventBus.registerSaga?.(counting));
  if (!call) return false;
  const events = new Subject<unknown>();
  const subscription = (call.args[0] as Saga)(events).subscribe();
  for (const tenant of PROBES) asTenant(tenant, () => events.next({}));
  subscription.unsubscribe();
  // One more copy is for the events without a tenant.
  return copies === PROBES.length + 1;
}

function changeBus(eventBus: object): void {
  changed.add(eventBus);
  intercept(eventBus, "registerSaga");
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
