// DNS rebinding, with the headers that a real browser sends. Chromium resolves the name to loopback by itself.

import { launchOptions } from "./browser.mjs";
import { button, expect, test } from "./fixtures";

const args = [...launchOptions.args, "--no-proxy-server", "--host-resolver-rules=MAP db.example 127.0.0.1"];
test.use({ launchOptions: { ...launchOptions, args } });

test("without keys, a public host name must be listed", async ({ page, start }) => {
  const closed = await start();
  await page.goto(`http://db.example:${closed.ports[0]}/dashboard`);
  await expect(page.locator("body")).toContainText("service.allowed_hosts");
  for (const [method, path] of [
    ["GET", "/collections"],
    ["DELETE", "/collections/none"],
    ["POST", "/mcp"],
  ]) {
    expect(await page.evaluate(async (sent) => (await fetch(sent.path, sent)).status, { method, path })).toBe(403);
  }

  const listed = await start({ SERVICE__ALLOWED_HOSTS: "db.example" });
  await page.goto(`http://db.example:${listed.ports[0]}/dashboard`);
  await expect(button(page, "Load the sample and take the tour")).toBeVisible();
});
