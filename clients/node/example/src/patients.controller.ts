import {
  BadRequestException,
  Body,
  Controller,
  Get,
  NotFoundException,
  Param,
  ParseIntPipe,
  Post,
} from "@nestjs/common";
import { PrismaClient } from "./generated/client.js";

/** Nothing here knows about tenants: `prisma` belongs to the hospital that the request's host names. */
@Controller("patients")
export class PatientsController {
  constructor(private readonly prisma: PrismaClient) {}

  @Get()
  list() {
    return this.prisma.patient.findMany({ orderBy: { id: "asc" }, take: 100 });
  }

  @Get(":id")
  async get(@Param("id", ParseIntPipe) id: number) {
    const patient = await this.prisma.patient.findUnique({ where: { id } });
    if (!patient) throw new NotFoundException();
    return patient;
  }

  @Post()
  admit(@Body("name") name: unknown) {
    if (typeof name !== "string") throw new BadRequestException("name must be a string");
    return this.prisma.$transaction(async (transaction) => {
      const patient = await transaction.patient.create({ data: { name } });
      return { ...patient, patients: await transaction.patient.count() };
    });
  }
}
