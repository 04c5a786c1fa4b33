// The NestJS module.
import type { IncomingMessage, Server, ServerResponse } from "node:http";
import {
  type ArgumentsHost,
  type CallHandler,
  type CanActivate,
  Catch,
  createParamDecorator,
  type DynamicModule,
  type ExceptionFilter,
  type ExecutionContext,
  type FactoryProvider,
  HttpException,
  Inject,
  Injectable,
  Logger,
  Module,
  type ModuleMetadata,
  type NestInterceptor,
  type NestModule,
  type OnApplicationBootstrap,
  type OnApplicationShutdown,
  type OnModuleInit,
  Optional,
  type Provider,
  SetMetadata,
} from "@nestjs/common";
import {
  APP_FILTER,
  APP_GUARD,
  APP_INTERCEPTOR,
  ApplicationConfig,
  ExternalContextCreator,
  HttpAdapterHost,
  ModulesContainer,
  Reflector,
} from "@nestjs/core";
import type { Observable } from "rxjs";
import type { ReeveOptions } from "./config";
import { type Context, currentTenant, originOf, storage } from "./context";
import { hasReason, ReeveError } from "./errors";
import { expressFindings } from "./isolation/express";
import { type Finding, type IsolationOptions, reportIsolation } from "./isolation/report";
import { assertTenant } from "./logins";
import { Management } from "./management";
import { wrapMethod } from "./methods";
import { splitApolloCaches, splitCaches, splitRateLimits } from "./nest/caches";
import { bindFastifySessions, bindFastifyUser, type Fastify } from "./nest/fastify";
import { bindGraphqlFields } from "./nest/graphql";
import { restoreInInterceptors } from "./nest/interceptors";
import { type PrismaClass, type PrismaProvider, prismaProvider, refuseRequestScope } from "./nest/prisma";
import { providersOf } from "./nest/providers";
import { carryTenantInJobs, type QueueOptions } from "./nest/queues";
import { splitSagas } from "./nest/sagas";
import { bindGateways, type Choose, gatewayFindings, socketAdmission } from "./nest/sockets";
import { bindTokens } from "./nest/tokens";
import { findUnprotected } from "./nest/unprotected";
import { refuseOtherTenants } from "./observables";
import { outageOf } from "./outage";
import { internals, Reeve, type ReeveHealth } from "./reeve";
import { beginRequest, contextOf } from "./request";
import { removeOtherTokens } from "./request-tokens";
import { type Request, type SelectOptions, tenantSelector } from "./select";
import { bindSession } from "./sessions";
import type { Tenant } from "./tenant";
import { type Admit, bindUpgrades } from "./upgrades";
import { requestUser, type UserOptions } from "./user";

export type { PrismaClass, PrismaProvider } from "./nest/prisma";
export { asSubscriber, sameTenant } from "./observables";
export type { Tenant } from "./tenant";

export interface ReeveModuleOptions extends ReeveOptions, SelectOptions, UserOptions, IsolationOptions, QueueOptions {
  /** The id or slug of the tenants that `request.user` belongs to. At any other tenant the request gets 403. */
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- the user's type is the application's
  userTenant?: (user: any) => string | readonly string[] | null | undefined;
  /** Refuses a WebSocket whose first request selects no tenant. Otherwise its handlers run without one. */
  requireSocketTenant?: boolean;
}

/** What the module provides besides `Reeve`. */
export interface ReeveProviders {
  /** The modules that export what the Prisma clients, or `useFactory`, inject. */
  imports?: ModuleMetadata["imports"];
  /** Injectable Prisma clients that belong to the current tenant. */
  prisma?: PrismaClass | PrismaProvider | (PrismaClass | PrismaProvider)[];
  /** Provides `Management`, with the identity in `REEVE_OPERATOR_IDENTITY`. */
  management?: boolean;
}

export interface ReeveModuleAsyncOptions extends ReeveProviders {
  inject?: FactoryProvider["inject"];
  useFactory: FactoryProvider<ReeveModuleOptions>["useFactory"];
}

const OPTIONS = Symbol("ReeveModuleOptions");
const NO_TENANT = "reeve:no-tenant";
const HOST_ONLY = "reeve:host-only";
const logger = new Logger("Reeve");

/** Lets a route or controller run without a tenant, as health checks and sign-up do. It then has none. */
export const NoTenant = () => SetMetadata(NO_TENANT, true);

/** Lets a route or controller run without the token that `token` requires, or despite another tenant's, as signing in does. */
export const HostOnly = () => SetMetadata(HOST_ONLY, true);

/** Injects the request's `Tenant` into a handler. */
export const CurrentTenant: () => ParameterDecorator = createParamDecorator(() => currentTenant());

/** The request of a route or GraphQL field, or the client of a gateway. */
function requestOf(execution: ExecutionContext): unknown {
  const type = execution.getType<string>();
  if (type === "graphql") return execution.getArgByIndex<{ req?: unknown } | undefined>(2)?.req;
  return type === "http" || type === "ws" ? execution.getArgByIndex(0) : undefined;
}

/** Rejects a request that has no tenant, or that runs in another request's context. The module applies it everywhere. */
@Injectable()
export class TenantGuard implements CanActivate {
  private readonly selectWithoutToken: ((request: Request) => Promise<Tenant>) | undefined;

  constructor(
    @Inject(Reflector) private readonly reflector: Reflector,
    @Inject(HttpAdapterHost) private readonly http: HttpAdapterHost,
    @Optional() @Inject(Reeve) reeve?: Reeve,
    @Optional() @Inject(OPTIONS) { token, ...options }: ReeveModuleOptions = {},
  ) {
    const hasOtherSource = options.header !== undefined || options.resolve !== undefined;
    this.selectWithoutToken =
      reeve &&
      tenantSelector(reeve, { ...options, ...(token && !hasOtherSource && { domain: true }), bindLogins: false });
  }

  canActivate(execution: ExecutionContext): boolean | Promise<boolean> {
    const context = storage.getStore();
    const request = requestOf(execution);
    const own = contextOf(request);
    if (own && (!context || originOf(context) !== originOf(own))) {
      const advice = "a middleware continued from a shared callback; wrap its next in bindTenant";
      this.refuse(new ReeveError("WRONG_TENANT", `the request has lost its tenant: ${advice}`), execution);
    }
    const isMarked = (key: string) =>
      this.reflector.getAllAndOverride<boolean | undefined>(key, [execution.getHandler(), execution.getClass()]);
    // The context of a gateway's socket also serves its later messages.
    if (execution.getType() === "ws") return true;
    if (isMarked(NO_TENANT)) {
      if (context) context.tenant = context.refusal = undefined;
      return true;
    }
    if (context?.tenant) return true;
    // Handlers of messages, and of sockets that name no tenant, choose one with `runAs`.
    if (context ? context.isSocket : execution.getType() !== "http") return true;
    if (context && own && this.selectWithoutToken && isMarked(HOST_ONLY)) {
      const { raw = request } = request as { raw?: unknown };
      return this.selectWithoutToken(raw as Request).then(
        (tenant) => {
          if (context.bindsSession) removeOtherTokens(request as object, tenant, "cookies and headers");
          bindSession(request as object, Object.assign(context, { tenant, refusal: undefined }));
          return true;
        },
        (error: unknown) => this.refuse(error, execution),
      );
    }
    try {
      return Boolean(currentTenant());
    } catch (error) {
      this.refuse(error, execution);
    }
  }

  private refuse(error: unknown, execution: ExecutionContext): never {
    throw asHttpException(error, this.http, execution);
  }
}

/** An application's own exception filters know this type. */
function asHttpException(error: unknown, http: HttpAdapterHost, execution: ExecutionContext): unknown {
  if (!(error instanceof ReeveError) || execution.getType() !== "http") return error;
  return new HttpException(prepare(error, http, execution), error.status, { cause: error });
}

/** An interceptor, because the user is known only after all guards. */
function userCheck(userTenant: NonNullable<ReeveModuleOptions["userTenant"]>, http: HttpAdapterHost): NestInterceptor {
  return {
    intercept(execution, next) {
      const { user } = (requestOf(execution) ?? {}) as { user?: unknown };
      try {
        if (user && storage.getStore()?.tenant) assertTenant(userTenant(user));
      } catch (error) {
        throw asHttpException(error, http, execution);
      }
      return next.handle();
    },
  };
}

/** Ends a response whose Observable emits as another tenant than the request's, or as none. */
@Injectable()
class TenantInterceptor implements NestInterceptor {
  intercept(execution: ExecutionContext, next: CallHandler<unknown>): Observable<unknown> {
    // Handlers of messages and sockets may choose their tenant with `runAs`.
    const context = storage.getStore();
    if (!context || context.isSocket) return next.handle();
    return refuseOtherTenants(next.handle(), (cause) => {
      const emitter = storage.getStore()?.tenant;
      logger.error(
        `${execution.getClass().name}.${execution.getHandler().name} emitted as ` +
          `${emitter ? `tenant ${emitter.slug}` : "no tenant"}, which is not its request's; ` +
          "put sameTenant() or asSubscriber() directly after the shared source",
        ...(cause instanceof Error ? [cause.stack] : []),
      );
      // NestJS may send this message to the client of an event stream, so it names no tenant.
      return new ReeveError("WRONG_TENANT");
    });
  }
}

/** Answers for a `ReeveError` from a handler, such as a query that found no connection. */
@Catch(ReeveError)
class ReeveErrorFilter implements ExceptionFilter {
  constructor(@Inject(HttpAdapterHost) private readonly http: HttpAdapterHost) {}

  catch(error: ReeveError, host: ArgumentsHost): void {
    if (host.getType() !== "http") throw error;
    const { httpAdapter } = this.http;
    const response = host.switchToHttp().getResponse<unknown>();
    if (httpAdapter.isHeadersSent(response)) httpAdapter.end(response);
    else httpAdapter.reply(response, prepare(error, this.http, host), error.status);
  }
}

/** Lets `@Catch` match by a test, because the errors of an outage have many classes. */
class Outage extends Error {
  static override [Symbol.hasInstance](error: unknown): boolean {
    // An HttpException is the application's own answer.
    return !(error instanceof HttpException) && outageOf(error) !== undefined;
  }
}

/** Answers 503 for a query that a failover or a switchover ended. */
@Catch(Outage)
class OutageFilter extends ReeveErrorFilter {
  override catch(error: Error, host: ArgumentsHost): void {
    super.catch(outageOf(error) as ReeveError, host);
  }
}

function catches(filter: object, type: unknown): boolean {
  return (
    new Reflector().get<unknown[] | undefined>("__filterCatchExceptions__", filter.constructor)?.includes(type) ?? false
  );
}

/** Logs a failure of the service, sets the response's headers, and returns its body. */
function prepare(error: ReeveError, { httpAdapter }: HttpAdapterHost, host: ArgumentsHost): object {
  if (error.status === 500) logger.error(error.message, error.stack);
  else if (error.status > 500) logger.warn(error.message);
  const { headers, body } = error.problem();
  for (const [name, value] of Object.entries(headers))
    httpAdapter.setHeader(host.switchToHttp().getResponse(), name, value);
  return body;
}

/** For `@nestjs/terminus`, or your own health route. It stays up while cached tenants are served in a registry outage. */
@Injectable()
export class ReeveHealthIndicator {
  constructor(@Inject(Reeve) private readonly reeve: Reeve) {}

  check<Key extends string = "reeve">(key: Key = "reeve" as Key) {
    const { status: registry, ...details } = this.reeve.health();
    const result = { status: registry === "down" ? "down" : "up", registry, ...details };
    return { [key]: result } as Record<
      Key,
      Omit<ReeveHealth, "status"> & { status: "up" | "down"; registry: ReeveHealth["status"] }
    >;
  }
}

@Module({})
export class ReeveModule implements NestModule, OnModuleInit, OnApplicationBootstrap, OnApplicationShutdown {
  static forRoot(options: ReeveModuleOptions & ReeveProviders = {}): DynamicModule {
    return ReeveModule.forRootAsync({ ...options, useFactory: () => options });
  }

  static forRootAsync({
    imports = [],
    inject = [],
    useFactory,
    prisma = [],
    management,
  }: ReeveModuleAsyncOptions): DynamicModule {
    const shared: Provider[] = [
      {
        provide: Reeve,
        inject: [OPTIONS],
        useFactory: (options: ReeveModuleOptions) => new Reeve({ logger, ...options }),
      },
      ReeveHealthIndicator,
      ...[prisma].flat().map(prismaProvider),
    ];
    if (management) {
      const create = ({ nodes }: ReeveModuleOptions) => new Management({ logger, ...(nodes && { nodes }) });
      shared.push({ provide: Management, inject: [OPTIONS], useFactory: create });
    }
    const own = [
      { provide: OPTIONS, inject, useFactory },
      { provide: APP_GUARD, useClass: TenantGuard },
      { provide: APP_INTERCEPTOR, useClass: TenantInterceptor },
      { provide: APP_FILTER, useClass: ReeveErrorFilter },
    ];
    return { module: ReeveModule, global: true, imports, providers: [...own, ...shared], exports: shared };
  }

  private readonly choose: Choose;
  private readonly admit: Admit;
  /** What the check at start tests and lists. */
  private readonly findings: Finding[] = [];

  constructor(
    @Inject(Reeve) private readonly reeve: Reeve,
    @Inject(OPTIONS) private readonly options: ReeveModuleOptions,
    @Inject(HttpAdapterHost) private readonly http: HttpAdapterHost,
    @Inject(ApplicationConfig) private readonly config: ApplicationConfig,
    @Inject(ModulesContainer) private readonly modules: ModulesContainer,
    @Inject(ExternalContextCreator) contextCreator: ExternalContextCreator,
    @Optional() @Inject(Management) private readonly management?: Management,
  ) {
    const select = tenantSelector(reeve, options);
    this.choose = (request, context) => {
      context.bindsSession = options.bindLogins ?? true;
      return select(request).then(
        (tenant) => void (context.tenant = tenant),
        (refusal: unknown) => void (context.refusal = refusal as Error),
      );
    };
    this.admit = socketAdmission(this.choose, options.requireSocketTenant, logger);
    // The module must start before any other uses a cache or starts a worker, and stop after they have finished.
    for (const module of modules.values()) if (module.metatype === ReeveModule) module.distance = Infinity;
    this.findings.push(restoreInInterceptors(contextCreator));
    wrapMethod(config, "setIoAdapter", (set, adapter: object) => {
      bindGateways(adapter, this.admit);
      return set(adapter);
    });
    // A testing module gets its adapter later, and early versions of NestJS 11 do not report when.
    const { httpAdapter, init$ } = http as Partial<HttpAdapterHost>;
    if (httpAdapter) this.precedeMiddleware();
    else init$?.subscribe(() => this.precedeMiddleware());
  }

  /** Runs before `main.ts` can add middleware. `resolve` may need that middleware's cookies or session, so it waits. */
  private precedeMiddleware(): void {
    const { httpAdapter } = this.http as Partial<HttpAdapterHost>;
    if (httpAdapter?.getType() === "fastify") {
      bindFastifySessions(httpAdapter.getInstance<Fastify>());
      bindFastifyUser(httpAdapter.getInstance<Fastify>(), this.options);
    }
    if (httpAdapter?.getType() !== "express") return;
    httpAdapter.use((request: IncomingMessage, response: ServerResponse, next: () => void) => {
      const context = this.begin(request, response);
      if (this.options.resolve) storage.run(context, next);
      else void this.choose(request, context).then(() => storage.run(context, next));
    });
  }

  private begin(request: IncomingMessage, response: ServerResponse): Context {
    const context: Context = { bindsSession: this.options.bindLogins ?? true };
    context.user = requestUser(this.options, request, response);
    beginRequest(request, response, context);
    return context;
  }

  /** The tenant is selected before any guard, so that an application's guards can query its database. */
  configure(): void {
    const { config, http, options } = this;
    http.httpAdapter.use((request: IncomingMessage, response: ServerResponse, next: () => void) => {
      const context = contextOf(request) ?? this.begin(request, response);
      if (context.tenant ?? context.refusal) storage.run(context, next);
      else void this.choose(request, context).then(() => storage.run(context, next));
    });
    bindUpgrades(http.httpAdapter.getHttpServer() as Server, this.admit);
    // First, because a caching interceptor answers without calling those after it.
    if (options.userTenant) config.getGlobalInterceptors().unshift(userCheck(options.userTenant, http));
    // NestJS asks the last filter first. One that catches everything would answer an outage with 500.
    const filters = config.getGlobalFilters();
    const own = filters.findIndex((filter) => !(filter instanceof ReeveErrorFilter) && catches(filter, ReeveError));
    filters.splice(own < 0 ? filters.length : own, 0, new OutageFilter(http));
  }

  /** A wrong setup stops the application. An unreachable registry does not. */
  async onModuleInit(): Promise<void> {
    const tolerateOutage = (error: unknown) => {
      if (!hasReason(error, "REGISTRY_UNAVAILABLE")) throw error;
      logger.warn(error.message);
    };
    try {
      refuseRequestScope(this.modules);
      const providers = providersOf(this.modules);
      this.findings.push(
        ...bindTokens(providers, this.options, logger),
        ...splitCaches(providers),
        ...splitRateLimits(providers),
        ...splitSagas(providers),
        ...carryTenantInJobs(providers, this.reeve, this.options),
      );
      await this.reeve.ready().catch(tolerateOutage);
      // A test's replacement may have only the methods that it needs.
      if (this.management instanceof Management) await this.management.ready().catch(tolerateOutage);
    } catch (error) {
      await this.onApplicationShutdown();
      throw error;
    }
  }

  /** Checks after every module's `onModuleInit`, which may have replaced something, and before the server listens. */
  async onApplicationBootstrap(): Promise<void> {
    const { modules, options } = this;
    try {
      const providers = providersOf(modules);
      const { httpAdapter } = this.http as Partial<HttpAdapterHost>;
      const isExpress = httpAdapter?.getType() === "express";
      const sockets = this.config.getIoAdapter() as Parameters<typeof gatewayFindings>[0] | null;
      const findings = [
        ...internals(this.reeve).findings,
        ...(isExpress ? expressFindings(httpAdapter.getInstance<object>(), options.bindLogins ?? true) : []),
        ...this.findings,
        ...bindGraphqlFields(providers),
        ...splitApolloCaches(providers),
        ...(sockets ? gatewayFindings(sockets, options.requireSocketTenant) : []),
        ...findUnprotected(providers),
      ];
      await reportIsolation(findings, options, logger);
    } catch (error) {
      await this.onApplicationShutdown();
      throw error;
    }
  }

  async onApplicationShutdown(): Promise<void> {
    await Promise.all([this.reeve.close(), this.management instanceof Management && this.management.close()]);
  }
}
