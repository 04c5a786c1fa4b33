import { BadRequestException, Body, Controller, Get, Post } from "@nestjs/common";
import { HealthCheckService } from "@nestjs/terminus";
import { Management, Reeve, RegistryError } from "@reeve/client";
import { NoTenant, ReeveHealthIndicator } from "@reeve/client/nestjs";
import { PrismaClient } from "./generated/client.js";

/** Routes that belong to no hospital. A real service must authenticate their callers. */
@NoTenant()
@Controller()
export class PlatformController {
  constructor(
    private readonly reeve: Reeve,
    private readonly management: Management,
    private readonly prisma: PrismaClient,
    private readonly health: HealthCheckService,
    private readonly indicator: ReeveHealthIndicator,
  ) {}

  @Get("health")
  check() {
    return this.health.check([() => this.indicator.check()]);
  }

  @Post("sign-up")
  async signUp(@Body("slug") slug: unknown) {
    if (typeof slug !== "string") throw new BadRequestException("slug must be a string");
    try {
      return await this.management.createTenant({ slug, region: "vn", channel: "app", domains: [`${slug}.example`] });
    } catch (error) {
      const isCallersFault = error instanceof RegistryError && ["CLAIM_TAKEN", "BAD_FIELD"].includes(error.reason);
      throw isCallersFault ? new BadRequestException(error.message) : error;
    }
  }

  @Get("census")
  async census() {
    const patients: Record<string, number> = {};
    await this.reeve.forEachTenant(async ({ slug }) => {
      patients[slug] = await this.prisma.patient.count();
    });
    return patients;
  }
}
