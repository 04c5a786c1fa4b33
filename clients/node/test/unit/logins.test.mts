// Tokens and sessions of the stock libraries, including those that an application issued without the package.
import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import fastifyCookie from "@fastify/cookie";
import secureSession from "@fastify/secure-session";
import { Controller, Get, type INestApplication, Injectable, Req, UseGuards } from "@nestjs/common";
import { JwtModule, JwtService } from "@nestjs/jwt";
import { AuthGuard, PassportStrategy } from "@nestjs/passport";
import { FastifyAdapter, type NestFastifyApplication } from "@nestjs/platform-fastify";
import { Test } from "@nestjs/testing";
import { SubscribeMessage, WebSocketGateway } from "@nestjs/websockets";
import fastifySession from "@fastify/session";
import cookieSession from "cookie-session";
import session from "express-session";
import { jwtVerify, SignJWT } from "jose";
import passport from "passport";
import { ExtractJwt, Strategy } from "passport-jwt";
import type { Server } from "socket.io";
import { io } from "socket.io-client";
import { Reeve } from "../../dist/index.js";
import { HostOnly, NoTenant, ReeveModule, type ReeveModuleOptions } from "../../dist/nestjs.js";
import { FakeReeve } from "../../dist/testing.js";
import { http } from "../support.mjs";

interface Request {
  headers: Record<string, string | undefined>;
  session: { passport?: { user: number } };
  user?: number;
  cookies?: Record<string, string | undefined>;
}

const secret = "0123456789abcdef0123456789abcdef";
const expressSession = session({ secret, resave: false, saveUninitialized: false });
const userOf = (request: Request) => request.user ?? request.session.passport?.user ?? null;

@Injectable()
class Bearer extends PassportStrategy(Strategy) {
  constructor() {
    super({ jwtFromRequest: ExtractJwt.fromAuthHeaderAsBearerToken(), secretOrKey: secret });
  }

  validate(payload: object) {
    return payload;
  }
}

@Controller()
class Routes {
  constructor(private readonly jwt: JwtService) {}

  @HostOnly()
  @Get("sign-in")
  signIn(@Req() request: Request) {
    request.session.passport = { user: 1 };
    return { token: this.jwt.sign({ sub: "1" }), byHand: new JwtService({ secret }).sign({ sub: "1" }) };
  }

  @NoTenant()
  @Get("central")
  central(@Req() request: Request) {
    return this.signIn(request);
  }

  @HostOnly()
  @Get("user")
  user(@Req() request: Request) {
    return { user: userOf(request) };
  }

  @NoTenant()
  @Get("public")
  open() {
    return {};
  }

  @Get("passport")
  @UseGuards(AuthGuard("jwt"))
  passport() {
    return {};
  }

  /** Verifies with a library that the package does not know. */
  @Get("jose")
  async jose(@Req() { headers, cookies }: Request) {
    const inCookie = cookies?.login ?? /login=([^;]*)/.exec(headers.cookie ?? "")?.[1];
    const token =
      headers.authorization?.replace("Bearer ", "") ?? headers["x-access-token"] ?? decodeURIComponent(inCookie ?? "");
    const verified = await jwtVerify(token, Buffer.from(secret)).catch(() => undefined);
    return { user: verified?.payload.sub ?? "nobody", hasTheme: headers.cookie?.includes("theme=dark") };
  }

  @HostOnly()
  @Get("jose-host-only")
  joseHostOnly(@Req() request: Request) {
    return this.jose(request);
  }

  @NoTenant()
  @Get("jose-central")
  joseCentral(@Req() request: Request) {
    return this.jose(request);
  }

  @Get("verified")
  verified(@Req() request: Request) {
    return this.jwt.verifyAsync(request.headers.authorization?.slice(7) ?? "");
  }
}

@WebSocketGateway()
class Gateway {
  afterInit(server: Server) {
    server.engine.use(expressSession);
  }

  @SubscribeMessage("user")
  user(socket: { request: Request }) {
    return { user: userOf(socket.request) };
  }
}

passport.deserializeUser((user: Express.User, done) => done(null, user));
const store = new fastifySession.MemoryStore();
const libraries: Record<string, (app: NestFastifyApplication) => unknown> = {
  "express-session": (app: INestApplication) => app.use(expressSession, passport.session()),
  "cookie-session": (app: INestApplication) => app.use(cookieSession({ secret })),
  "@fastify/session": async (app) => {
    await app.register(fastifyCookie);
    await app.register(fastifySession, { secret, store, saveUninitialized: false, cookie: { secure: false } });
  },
  "@fastify/secure-session": (app) => app.register(secureSession, { key: Buffer.from(secret) }),
};

async function start(t: TestContext, options: ReeveModuleOptions = {}, library = "express-session") {
  const imports = [ReeveModule.forRoot(options), JwtModule.register({ secret, signOptions: { issuer: "ward" } })];
  const module = await Test.createTestingModule({ imports, controllers: [Routes], providers: [Bearer, Gateway] })
    .overrideProvider(Reeve)
    .useValue(new FakeReeve({ tenants: ["a", "b"].map((slug) => ({ slug, domains: [`${slug}.example`] })) }))
    .compile();
  const warnings: string[] = [];
  module.useLogger({ log: () => undefined, error: console.error, warn: (text: string) => warnings.push(text) });
  const app = library.startsWith("@fastify")
    ? module.createNestApplication<NestFastifyApplication>(new FastifyAdapter())
    : module.createNestApplication<NestFastifyApplication>();
  await libraries[library](app);
  await app.listen(0, "127.0.0.1");
  t.after(() => app.close());
  const url = await app.getUrl();
  const get = async (slug: string, path: string, headers = {}) => {
    const reply = await http(`${url}/${path}`, `${slug}.example`, { headers });
    return { ...reply, cookie: (reply.headers["set-cookie"] ?? []).map((one) => one.split(";")[0]).join("; ") };
  };
  return { url, get, warnings, jwt: app.get(JwtService), reeve: app.get(Reeve) };
}

const selections: Record<string, ReeveModuleOptions> = {
  "the host": {},
  "a function": { resolve: (request: Request) => request.headers.host },
  "a host-only route": { token: { secret } },
};

for (const library of Object.keys(libraries)) {
  for (const [selection, options] of Object.entries(selections)) {
    test(`a session of ${library} works only at its tenant, which ${selection} selects`, async (t) => {
      const old = await (await start(t, { bindLogins: false }, library)).get("a", "sign-in");
      const { get } = await start(t, options, library);
      const user = async (slug: string, { cookie }: { cookie: string }) =>
        (await get(slug, "user", { cookie })).body.user;
      const own = await get("a", "sign-in");
      assert.deepEqual([await user("b", own), await user("a", own)], [null, 1]);
      const renewed = await get("www", "public", { cookie: old.cookie });
      assert.deepEqual([await user("b", old), await user("b", renewed)], [null, null]);
      assert.equal(await user("a", await get("www", "central")), 1);
      assert.equal((await get("a", "user")).cookie, "");
    });
  }
}

test("a session works only on its tenant's sockets", async (t) => {
  const { url, get } = await start(t);
  const { cookie } = await get("a", "sign-in");
  for (const [slug, user] of Object.entries({ b: null, a: 1 })) {
    const extraHeaders = { host: `${slug}.example`, cookie };
    const socket = io(url, { transports: ["websocket"], extraHeaders, forceNew: true });
    const answer: unknown = await socket.emitWithAck("user");
    socket.close();
    assert.deepEqual(answer, { user });
  }
});

test("the application's own tokens must name the tenant, and others cause a warning", async (t) => {
  const unbound = await start(t, { bindLogins: false });
  const old = (await unbound.get("a", "sign-in")).body.token;
  const { get, warnings, jwt, reeve } = await start(t);
  const bearer = (token: unknown) => ({ authorization: `Bearer ${String(token)}` });
  const sign = (claims = {}) => new SignJWT(claims).setProtectedHeader({ alg: "HS256" }).sign(Buffer.from(secret));
  const cases: [name: string, token: unknown, statuses: number[]][] = [
    ["old", old, [401, 401, 401, 401]],
    ["old, without an issuer", await sign(), [401, 401, 401, 401]],
    ["of a service made by hand", (await get("a", "sign-in")).body.byHand, [200, 200, 401, 401]],
    ["with a slug", await sign({ reeve_tenant: "a" }), [200, 200, 401, 401]],
    ["of a provider", await sign({ iss: "https://id.example" }), [200, 200, 200, 200]],
    ["of a central sign-in", (await get("www", "central")).body.token, [200, 200, 200, 200]],
  ];
  for (const [name, token, expected] of cases) {
    const statuses = [];
    for (const slug of ["a", "b"])
      for (const path of ["passport", "verified"]) statuses.push((await get(slug, path, bearer(token))).status);
    assert.deepEqual(statuses, expected, name);
  }
  const inOther = () => jwt.verify<object>(jwt.sign({ reeve_tenant: "a" }));
  await assert.rejects(reeve.runAs("b", inOther), { reason: "TENANT_MISMATCH" });
  assert.equal(warnings.filter((text) => text.includes("userTenant")).length, 1);
  assert.equal((await unbound.get("b", "verified", bearer(old))).status, 200);
});

for (const library of ["express-session", "@fastify/session"]) {
  test(`another tenant's token does not reach code that verifies it by itself, with ${library}`, async (t) => {
    const [{ get }, unbound] = [await start(t, {}, library), await start(t, { bindLogins: false }, library)];
    const token = String((await get("a", "sign-in")).body.token);
    const cookie = `login=${token}; theme=dark`;
    const cases: [path: string, headers: object, atOther: string][] = [
      ["jose", { authorization: `Bearer ${token}` }, "TOKEN_INVALID"],
      ["jose", { authorization: token.replace(".e", ".eBearer ") }, "TOKEN_INVALID"],
      ["jose", { "x-access-token": token }, "TOKEN_INVALID"],
      ["jose", { cookie }, "nobody"],
      ["jose", { cookie: cookie.replaceAll(".", "%2E") }, "nobody"],
      ["jose-host-only", { authorization: `Bearer ${token}` }, "nobody"],
      ["jose-central", { authorization: `Bearer ${token}` }, "1"],
    ];
    for (const [path, headers, atOther] of cases) {
      const replies = [
        await get("a", path, headers),
        await get("b", path, headers),
        await unbound.get("b", path, headers),
      ];
      assert.deepEqual(
        replies.map(({ body }) => body.user ?? body.reason),
        ["1", atOther, "1"],
        JSON.stringify([path, headers]),
      );
    }
    assert.equal((await get("b", "jose", { cookie })).body.hasTheme, true);
  });
}
