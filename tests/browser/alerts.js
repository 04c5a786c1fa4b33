// An open alert about cho-ray's quota: its pages pass axe, on a desktop and on a phone.
import { PHONE, check, heading, run } from "./harness.js";

await run(async (page) => {
  await page.goto("/alerts");
  await check(page, "alerts");
  await page.getByRole("link", { name: "QuotaReached" }).click();
  await heading(page, "A disk or a quota is filling up");
  await check(page, "runbook");
  await page.locator("h2:target", { hasText: "A tenant reaches its quota" }).waitFor();

  await page.setViewportSize(PHONE);
  await page.emulateMedia({ colorScheme: "dark" });
  await page.getByRole("link", { name: "Runbooks" }).click();
  await heading(page, "Runbooks");
  await page.goto("/runbooks/KeyChangeStalled");
  await check(page, "runbook-phone");
  await page.goto("/");
  await check(page, "alerts-phone");
});
