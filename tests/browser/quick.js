// What only a browser can show, in a few seconds: live updates, the keyboard, text that stays text, a phone, and axe.
import assert from "node:assert/strict";

import { PHONE, ask, check, heading, run, tabTo, withoutReload } from "./harness.js";

await run(async (page) => {
  await page.goto("/tenants/cho-ray");
  assert.match(await page.locator("h1").innerText(), /<img src=x/);
  assert.equal(await page.locator("main img").count(), 0);
  await check(page, "tenant");

  const edit = page.getByRole("link", { name: "Edit" });
  await tabTo(page, edit);
  await withoutReload(page, async () => {
    await ask("reeve tenant set cho-ray --display-name Renamed");
    await heading(page, "Renamed");
  });
  // The update has left the focus where it was.
  await page.keyboard.press("Enter");
  await heading(page, "Edit cho-ray");

  await page.setViewportSize(PHONE);
  await page.getByRole("link", { name: "Tiếng Việt" }).click();
  await heading(page, "Sửa cho-ray");
  await page.getByRole("link", { name: "Khách hàng", exact: true }).click();
  await heading(page, "Khách hàng");
  await check(page, "tenants-phone");

  await page.getByRole("button", { name: "Đăng xuất" }).click();
  await heading(page, "Đăng nhập");
  await page.goBack();
  await heading(page, "Đăng nhập");
});
