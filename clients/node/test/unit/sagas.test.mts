// Sagas of @nestjs/cqrs.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { CommandHandler, CqrsModule, EventBus, Saga } from "@nestjs/cqrs";
import { Test } from "@nestjs/testing";
import { concatMap, debounceTime, map, type Observable, Subject } from "rxjs";
import { bindTenant, Reeve } from "../../dist/index.js";
import { ReeveModule } from "../../dist/nestjs.js";
import { FakeReeve } from "../../dist/testing.js";
import { until, who } from "../support.mjs";

type Events = Observable<{ from: string }>;
const ticks = new Subject<string>();
const ran: string[] = [];

class Bill {
  constructor(readonly cause: string) {}
}

@CommandHandler(Bill)
class Billing {
  execute({ cause }: Bill) {
    return Promise.resolve(ran.push(`${cause} as ${who()}`));
  }
}

class Sagas {
  @Saga() queued = (events: Events) => events.pipe(concatMap(({ from }) => sleep(5, new Bill(`queued ${from}`))));
  @Saga() latest = (events: Events) =>
    events.pipe(
      debounceTime(5),
      map(({ from }) => new Bill(`latest ${from}`)),
    );
  @Saga() timed = () => ticks.pipe(map((cause) => new Bill(cause)));
}

test("a saga's command runs once, as the tenant of its event", async (t) => {
  const reeve = new FakeReeve({ tenants: [{ slug: "a" }, { slug: "b" }] });
  const imports = [CqrsModule.forRoot(), ReeveModule.forRoot()];
  const module = await Test.createTestingModule({ imports, providers: [Billing, Sagas] })
    .overrideProvider(Reeve)
    .useValue(reeve)
    .compile();
  await module.init();
  t.after(() => module.close());
  const publish = () => void module.get(EventBus).publish({ from: who() });
  const bound = await Promise.all(["a", "b"].map((slug) => reeve.runAs(slug, () => bindTenant(publish))));
  for (const send of [...bound, publish]) send();
  ticks.next("tick");
  const expected = ["a", "b", "none"].flatMap((slug) => [`queued ${slug} as ${slug}`, `latest ${slug} as ${slug}`]);
  await until(() => assert.deepEqual(ran.toSorted(), [...expected, "tick as none"].toSorted()));
});
