// The example's patient routes on one fixed DATABASE_URL, without Reeve.
import { Module } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "../../example/dist/generated/client.js";
import { PatientsController } from "../../example/dist/patients.controller.js";

const prisma = new PrismaClient({ adapter: new PrismaPg({ connectionString: process.env.DATABASE_URL, max: 8 }) });

@Module({ controllers: [PatientsController], providers: [{ provide: PrismaClient, useValue: prisma }] })
class FixedModule {}

const app = await NestFactory.create(FixedModule);
await app.listen(0, "127.0.0.1");
console.log(`listening on ${await app.getUrl()}`);
