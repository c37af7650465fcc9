// Every page, light, dark and on a phone: accessible, and no wider than the window. With $QUIVER_PICTURES, saved there.

import AxeBuilder from "@axe-core/playwright";
import type { Page } from "@playwright/test";
import { button, expect, input, open, region, SHOP, search, test } from "./fixtures";

const press = (name: string | RegExp) => (page: Page) => button(page, name).first().click();

/** Name, page, a text that it has in the end, and what leads there. */
const PAGES: [string, string, string | RegExp, ((page: Page) => Promise<unknown>)?][] = [
  ["collections", "collections?", "ready"],
  ["search", "search?", /10 found/, (page) => search(page, "Text", "blue lamp for reading")],
  ["why", "search?", /rank 1 of 10/, press("Why?")],
  ["filter", "search?", /most frequent values/, press("Add filter")],
  [
    "compare",
    "search?",
    /^up \d/,
    (page) => press("Compare")(page).then(() => button(region(page, "Variant B"), "+ Formula").click()),
  ],
  ["explain", "explain?", "Graph search", (page) => search(page, "Point", "41")],
  ["data", "data?", "1,920 points"],
  ["map", "data?tab=map&", /\(240\)/],
  [
    "import",
    "data?tab=import&",
    "Import 1 row",
    (page) =>
      input(page, "File").setInputFiles({
        name: "a.csv",
        mimeType: "",
        buffer: Buffer.from("title,text\nStool,Has three legs"),
      }),
  ],
  ["quality", "quality?", "exact", press("Measure")],
  ["load", "operations?", "Vector index"],
  ["slow", "operations?tab=slow&", /PUT|Upsert/],
  ["cluster", "operations?tab=cluster&", "leader"],
  ["backups", "operations?tab=backups&", "Marks are backups"],
  ["tokens", "operations?tab=tokens&", /Valid until/, press("Create token")],
  ["audit", "operations?tab=audit&", "api_key"],
  ["requests", "requests?", /HTTP 200/, press("Send")],
];

test("every page is accessible and fits", async ({ page, demo }) => {
  test.slow();
  const save = (name: string) =>
    process.env.QUIVER_PICTURES && page.screenshot({ path: `${process.env.QUIVER_PICTURES}/${name}.png` });
  for (const [name, route, text, prepare] of PAGES) {
    await open(page, demo, `${route}collection=${SHOP}`);
    await prepare?.(page);
    await expect(
      page
        .getByRole("main")
        .getByText(text, { exact: text === "exact" })
        .first(),
    ).toBeVisible();
    for (const theme of ["light", "dark"]) {
      const axe = new AxeBuilder({ page }).setLegacyMode().options({ resultTypes: ["violations"] });
      // Nothing else differs.
      const { violations } = await (theme === "dark" ? axe.withRules("color-contrast") : axe).analyze();
      const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
      expect
        .soft(
          serious.map(({ id, nodes }) => `${id}: ${nodes[0].html}`),
          `${name}, ${theme}`,
        )
        .toEqual([]);
      await save(`${name}-${theme}`);
      // Also from under a dialog.
      await page.locator(".settings button").first().dispatchEvent("click");
    }
    await page.setViewportSize({ width: 360, height: 740 });
    await expect.poll(() => page.evaluate(() => document.documentElement.scrollWidth), name).toBe(360);
    await save(`${name}-phone`);
    await page.setViewportSize({ width: 1280, height: 800 });
    await page.keyboard.press("Escape");
  }
});
