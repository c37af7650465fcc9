// The first start, signing in, rights, and a server that fails.

import { button, confirm, expect, input, open, region, SHOP, search, submit, test } from "./fixtures";
import { KEY, READ_KEY } from "./server";

test("an empty server offers the sample, and its tour works", async ({ page, start }) => {
  const server = await start();
  await page.goto(`${server.url}/dashboard/`);
  await button(page, "Load the sample and take the tour").click();
  const next = () => button(region(page, "Tour"), "Next").click();
  await expect(page.getByRole("article").first()).toContainText(/blue \w+ lamp/);
  expect(await server.count(SHOP)).toBe(1920);
  await next();
  await expect(region(page, "Filter")).toContainText("price ≤ 70");
  await expect(page.getByRole("article")).toHaveCount(10);
  await next();
  await expect(page.getByText("by reading payloads")).toBeVisible();
  await button(page, "Create the index").click();
  await expect(page.getByText(/The index on in_stock was built in .* and uses [1-9]/)).toBeVisible();
  await expect(page.getByText("in_stock by its index")).toBeVisible();
  expect((await server.call("GET", `/collections/${SHOP}`)).payload_schema.in_stock.data_type).toBe("bool");
  for (const title of ["Data", "Quality", "Operations"]) {
    await next();
    await expect(page.getByRole("heading", { level: 1 })).toHaveText(title);
  }
  await button(page, "End the tour").click();
  await expect(region(page, "Tour")).toBeHidden();

  for (const [tab, advice] of [
    ["Backups", "backups.path"],
    ["Tokens", "service.jwt_rbac"],
    ["Audit log", "audit.enabled"],
  ]) {
    await page.getByRole("link", { name: tab }).click();
    await expect(page.getByText(advice)).toBeVisible();
  }
});

test("a collection is created and deleted, also with an odd name", async ({ page, demo }) => {
  const name = "naïve #1 & 100%";
  await open(page, demo, "collections");
  await button(page, "New collection").click();
  await input(page, "Name").fill("glove");
  await input(page, "Search type").selectOption("My own vectors");
  await button(page, "Create").click();
  await expect(page.getByRole("alert")).toContainText("already exists");
  await input(page, "Name").fill(name);
  await submit(page, "Create");
  await page.getByRole("link", { name: "Points" }).click();
  await expect(page.getByText("This collection has no points")).toBeVisible();
  expect((await demo.call("GET", `/collections/${encodeURIComponent(name)}`)).config.params.vectors.size).toBe(384);

  await page.getByRole("link", { name: "Collections" }).click();
  await input(page, "Find a collection").fill("NAÏ");
  await button(page, "Delete").click();
  await expect(button(page.getByRole("dialog"), "Delete")).toBeDisabled();
  await input(page, /Type its name/).fill(name);
  await submit(page, "Delete");
  expect((await demo.call("GET", `/collections/${encodeURIComponent(name)}/exists`)).exists).toBe(false);
});

test("a wrong key is refused, and the right one stays in its tab", async ({ page, context, demo }) => {
  await page.goto(`${demo.url}/dashboard`);
  for (const key of ["wrong", KEY]) {
    await input(page, "API key or token").fill(key);
    await page.keyboard.press("Enter");
    if (key !== KEY) await expect(page.getByRole("alert")).toContainText("rejected this key");
  }
  await expect(page.getByRole("link", { name: "glove" })).toBeVisible();
  await button(page, "Dark theme").click();
  await page.reload();
  await expect(button(page, "Light theme")).toBeVisible();
  expect(JSON.stringify(await context.storageState())).not.toContain(KEY);
  await button(page, "Sign out").click();
  await expect(input(page, "API key or token")).toBeVisible();
  expect(await page.evaluate(() => JSON.stringify(sessionStorage))).not.toContain(KEY);
});

test("a key that reads is offered no change", async ({ page, demo }) => {
  const changes =
    /^(New collection|Fork|Delete|Edit|Try on a sample|Split or merge|Restore|Back up now|Create snapshot)$/;
  for (const [route, shown] of [
    ["collections", "ready"],
    ["data", "Similar"],
    ["quality", "Speed versus recall"],
    ["operations?tab=cluster", "leader"],
    ["operations?tab=backups", "the last 14 are kept"],
  ]) {
    await open(page, demo, route, READ_KEY);
    await expect(page.getByRole("main").getByText(shown).first()).toBeVisible();
    await expect(button(page, changes)).toHaveCount(0);
    await expect(page.getByRole("link", { name: /^(Import|Tokens)$/ })).toHaveCount(0);
  }
  await open(page, demo, "requests");
  await expect(page.locator('option[value="GET /aliases"]')).toHaveCount(1);
  await expect(page.locator('option[value^="DELETE"]')).toHaveCount(0);
});

test("a token made for a tenant sees its points and nothing else", async ({ page, context, demo }) => {
  await open(page, demo, `operations?tab=tokens&collection=${SHOP}`);
  await input(page, "Subject (shown in the audit log)").fill("lamp-app");
  await input(page, /Tenant field/).fill("kind");
  await input(page, "Tenant value").fill("lamp");
  await button(page, "Create token").click();
  const token = await page.locator("pre").innerText();

  const tenant = await context.newPage();
  await open(tenant, demo, "search", token);
  await search(tenant, "Point", "1");
  await expect(tenant.getByRole("article")).toHaveCount(10);
  await expect(region(tenant, "Filter")).toContainText("240 points");
  await expect(tenant.getByRole("navigation").getByRole("link")).toHaveText([
    "Collections",
    "Search",
    "Explain",
    "Data",
    "Requests",
  ]);

  await page.getByRole("link", { name: "Audit log" }).click();
  await input(page, "Token subject").fill("lamp-app");
  await input(page, "Operation").fill("query_points");
  await button(page, "Show the newest").click();
  await expect(page.getByRole("row")).toHaveText([/When/, /lamp-app.*query_points.*sample-shop.*ok 200/]);
});

test("a server that hangs or is gone is said to, and can be asked again", async ({ page, start }) => {
  const server = await start();
  await server.create("few", [{ name: "one" }, { name: "two" }]);
  await page.clock.install();
  await open(page, server, "search");
  await expect(region(page, "Filter")).toContainText("2 points");

  server.signal("SIGSTOP");
  await Promise.all([page.waitForRequest(/query/), search(page, "Vector", "1 0.5")]);
  await page.clock.fastForward(71_000);
  await expect(page.getByRole("alert")).toContainText("did not respond in time");
  await server.kill();
  await button(page, "Try again").click();
  await expect(page.getByRole("alert")).toContainText("Check that it is running");
  await server.start();
  await button(page, "Try again").click();
  await expect(page.getByRole("article")).toHaveCount(2);

  await server.call("DELETE", "/collections/few");
  await open(page, server, "operations?tab=backups");
  await confirm(page, page, "Create snapshot", "Cancel");
  await expect(page.getByRole("alert")).toContainText("doesn't exist");
});
