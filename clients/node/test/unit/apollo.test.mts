// Apollo's response cache.
import assert from "node:assert/strict";
import { test } from "node:test";
import responseCache from "@apollo/server-plugin-response-cache";
import { ApolloServerPluginCacheControl } from "@apollo/server/plugin/cacheControl";
import { ApolloDriver } from "@nestjs/apollo";
import { GraphQLModule, Query, Resolver } from "@nestjs/graphql";
import { Test } from "@nestjs/testing";
import { Reeve } from "../../dist/index.js";
import { HostOnly, ReeveModule } from "../../dist/nestjs.js";
import { FakeReeve } from "../../dist/testing.js";
import { who } from "../support.mjs";

@Resolver()
class Names {
  private calls = 0;

  @HostOnly()
  @Query("name")
  name() {
    return `${who()}${++this.calls}`;
  }
}

for (const [name, options, expected] of [
  ["each tenant has its own cached responses", {}, ["a1", "b2", "a1"]],
  ["a response whose field chose the tenant is not cached", { token: { secret: "s".repeat(32) } }, ["a1", "b2", "a3"]],
] as const) {
  test(name, async (t) => {
    const plugins = [ApolloServerPluginCacheControl({ defaultMaxAge: 600 }), responseCache()];
    const imports = [
      GraphQLModule.forRoot({ driver: ApolloDriver, typeDefs: "type Query { name: String }", plugins }),
      ReeveModule.forRoot({ domain: true, trustedProxies: ["127.0.0.1"], ...options }),
    ];
    const tenants = ["a", "b"].map((slug) => ({ slug, domains: [`${slug}.example`] }));
    const module = await Test.createTestingModule({ imports, providers: [Names] })
      .overrideProvider(Reeve)
      .useValue(new FakeReeve({ tenants }))
      .compile();
    const app = module.createNestApplication();
    await app.listen(0, "127.0.0.1");
    t.after(() => app.close());
    for (const value of expected) {
      const headers = { "content-type": "application/json", "x-forwarded-host": `${value.charAt(0)}.example` };
      const response = await fetch(`${await app.getUrl()}/graphql`, {
        method: "POST",
        headers,
        body: '{"query":"{name}"}',
      });
      assert.deepEqual(await response.json(), { data: { name: value } });
    }
  });
}
