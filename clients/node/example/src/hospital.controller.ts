import { Controller, Get } from "@nestjs/common";
import { CurrentTenant, type Tenant } from "@reeve/client/nestjs";

@Controller("hospital")
export class HospitalController {
  @Get()
  branding(@CurrentTenant() tenant: Tenant) {
    return { slug: tenant.slug, color: tenant.settings.color ?? "blue" };
  }
}
