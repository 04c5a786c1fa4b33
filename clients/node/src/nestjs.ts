// The NestJS module.
import type { IncomingMessage, ServerResponse } from "node:http";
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
  type InjectionToken,
  Logger,
  Module,
  type ModuleMetadata,
  type NestInterceptor,
  type NestModule,
  type OnApplicationShutdown,
  type OnModuleInit,
  Optional,
  type Provider,
  SetMetadata,
} from "@nestjs/common";
import { APP_FILTER, APP_GUARD, APP_INTERCEPTOR, HttpAdapterHost, Reflector } from "@nestjs/core";
import type { Observable } from "rxjs";
import type { ReeveOptions } from "./config";
import { currentTenant, storage } from "./context";
import { ConfigError, hasReason, ReeveError } from "./errors";
import { bindListeners } from "./listeners";
import { Management } from "./management";
import { refuseOtherTenants } from "./observables";
import type * as prismaModule from "./prisma";
import { Reeve, type ReeveHealth } from "./reeve";
import { type SelectOptions, tenantSelector } from "./select";

export { asSubscriber, sameTenant } from "./observables";
export type { Tenant } from "./tenant";

export interface ReeveModuleOptions extends ReeveOptions, SelectOptions {}

/** `PrismaClient`, or a subclass that passes its constructor's argument on. */
export type PrismaClass = new (options: never) => { $disconnect(): Promise<void> };

export interface PrismaProvider {
  provide: InjectionToken;
  /** Makes one tenant's client from a `PrismaPg` adapter. This is the place for `$extends`, `$on` and logging. */
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- naming the type would make Prisma a required dependency
  create: (adapter: any) => { $disconnect(): Promise<void> };
  /** Use a standby if there is one. */
  read?: boolean;
  /** How many tenants keep their client while it is unused. Default 100. */
  maxClients?: number;
  /** The PostgreSQL schema of the models. Default `public`. */
  schema?: string;
}

/** What the module provides besides `Reeve`. */
export interface ReeveProviders {
  /** Injectable Prisma clients that belong to the current tenant. */
  prisma?: PrismaClass | PrismaProvider | (PrismaClass | PrismaProvider)[];
  /** Provides `Management`, with the identity in `REEVE_OPERATOR_IDENTITY`. */
  management?: boolean;
}

export interface ReeveModuleAsyncOptions extends ReeveProviders, Pick<ModuleMetadata, "imports"> {
  inject?: FactoryProvider["inject"];
  useFactory: FactoryProvider<ReeveModuleOptions>["useFactory"];
}

const OPTIONS = Symbol("ReeveModuleOptions");
const NO_TENANT = "reeve:no-tenant";
const logger = new Logger("Reeve");

/** Lets a route or controller run without a tenant, as health checks and sign-up do. It then has none. */
export const NoTenant = () => SetMetadata(NO_TENANT, true);

/** Injects the request's `Tenant` into a handler. */
export const CurrentTenant: () => ParameterDecorator = createParamDecorator(() => currentTenant());

/** Rejects a request that has no tenant. The module applies it to every route. */
@Injectable()
export class TenantGuard implements CanActivate {
  constructor(
    @Inject(Reflector) private readonly reflector: Reflector,
    @Inject(HttpAdapterHost) private readonly http: HttpAdapterHost,
  ) {}

  canActivate(execution: ExecutionContext): boolean {
    const context = storage.getStore();
    if (
      this.reflector.getAllAndOverride<boolean | undefined>(NO_TENANT, [execution.getHandler(), execution.getClass()])
    ) {
      if (context) context.tenant = context.refusal = undefined;
      return true;
    }
    // Handlers of messages and sockets choose their tenant with `runAs`.
    if (!context && execution.getType() !== "http") return true;
    try {
      currentTenant();
      return true;
    } catch (error) {
      if (!(error instanceof ReeveError) || execution.getType() !== "http") throw error;
      // An application's own exception filters know this type.
      throw new HttpException(prepare(error, this.http, execution), error.status, { cause: error });
    }
  }
}

/** Ends a response whose Observable emits as another tenant than the request's, or as none. */
@Injectable()
class TenantInterceptor implements NestInterceptor {
  intercept(execution: ExecutionContext, next: CallHandler<unknown>): Observable<unknown> {
    // Handlers of messages and sockets have no tenant to compare with.
    if (!storage.getStore()) return next.handle();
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
export class ReeveModule implements NestModule, OnModuleInit, OnApplicationShutdown {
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

  constructor(
    @Inject(Reeve) private readonly reeve: Reeve,
    @Inject(OPTIONS) private readonly options: ReeveModuleOptions,
    @Inject(HttpAdapterHost) private readonly http: HttpAdapterHost,
    @Optional() @Inject(Management) private readonly management?: Management,
  ) {}

  /** The tenant is selected before any guard, so that an application's guards can query its database. */
  configure(): void {
    const select = tenantSelector(this.reeve, this.options);
    this.http.httpAdapter.use((request: IncomingMessage, response: ServerResponse, next: () => void) => {
      bindListeners(request);
      bindListeners(response);
      select(request).then(
        (tenant) => storage.run({ tenant }, next),
        (refusal: unknown) => storage.run({ refusal: refusal as Error }, next),
      );
    });
  }

  /** A wrong setup stops the application. An unreachable registry does not. */
  async onModuleInit(): Promise<void> {
    const tolerateOutage = (error: unknown) => {
      if (!hasReason(error, "REGISTRY_UNAVAILABLE")) throw error;
      logger.warn(error.message);
    };
    try {
      await this.reeve.ready().catch(tolerateOutage);
      // A test's replacement may have only the methods that it needs.
      if (this.management instanceof Management) await this.management.ready().catch(tolerateOutage);
    } catch (error) {
      await this.onApplicationShutdown();
      throw error;
    }
  }

  async onApplicationShutdown(): Promise<void> {
    await Promise.all([this.reeve.close(), this.management instanceof Management && this.management.close()]);
  }
}

function prismaProvider(prisma: PrismaClass | PrismaProvider): FactoryProvider {
  const provider =
    typeof prisma === "function"
      ? { provide: prisma, create: (adapter: unknown) => construct(prisma, adapter) }
      : prisma;
  const { provide, create, ...options } = provider;
  // eslint-disable-next-line @typescript-eslint/no-require-imports -- an application without Prisma lacks its adapter
  const { tenantPrisma } = require("./prisma") as typeof prismaModule;
  return { provide, inject: [Reeve], useFactory: (reeve: Reeve) => tenantPrisma(reeve, create, options) };
}

/** A subclass that makes its own adapter would send every tenant to one database. */
function construct(Client: PrismaClass, adapter: unknown): ReturnType<PrismaProvider["create"]> {
  const options = { reads: 0 };
  const argument = {
    get adapter() {
      options.reads++;
      return adapter;
    },
  };
  const client = new Client(argument as never);
  if (options.reads > 0) return client;
  throw new ConfigError(
    `${Client.name} ignores the adapter that Reeve gives it; remove its constructor, or pass the argument to super`,
  );
}
