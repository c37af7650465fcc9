// How long the console takes from an input to the frame that shows the answer, and how fluid its map is: docs/develop.md#consoletests.
//
//     node console/measure.mjs URL COLLECTION
//
// The server has no keys. The collection has GloVe's words as `make demo` loads them, and an index on `word`.

import { chromium } from "@playwright/test";
import { launchOptions } from "./tests/browser.mjs";

const [url, collection] = process.argv.slice(2);
if (!collection) throw new Error("usage: node console/measure.mjs URL COLLECTION");
const ROUNDS = 9;

const browser = await chromium.launch(launchOptions);
const page = await browser.newPage({ viewport: { width: 1280, height: 800 } });
page.setDefaultTimeout(300_000);
const times = new Map();

/** Timed inside of the page, without Playwright's own waiting: until `selector` is there, nothing loads, and a frame is drawn. */
async function time(name, target, selector) {
  const ms = await target.evaluate(async (element, selector) => {
    const drawn = () => new Promise((done) => requestAnimationFrame(() => setTimeout(done)));
    const began = performance.now();
    element.click();
    do await drawn();
    while (!document.querySelector(selector) || document.querySelector('[aria-busy="true"], .waiting'));
    return performance.now() - began;
  }, selector);
  times.set(name, [...(times.get(name) ?? []), ms]);
  await page.waitForTimeout(300);
}

const button = (name) => page.getByRole("button", { name, exact: true }).first();
const link = (name) => page.getByRole("link", { name, exact: true });

await page.goto(`${url}/dashboard#/search?collection=${encodeURIComponent(collection)}`);
for (let round = 0; round < ROUNDS; round++) {
  await page.getByRole("radio", { name: "Text" }).check();
  await page.getByLabel("Query").fill(["paris", "violin", "oxygen"][round % 3]);
  await time("search by a word", button("Search"), ".card");
  await time("why this result", button("Why?"), ".standings");
  await page.keyboard.press("Escape");
  await time("similar points", button("Similar"), ".card");
  await time("compare two settings", button("Compare"), ".columns > section + section .card");
  await time("add a stage", button("+ Formula"), ".stage.formula");
  await time("open Explain", link("Explain"), "table");
  await time("open Data", link("Data"), ".card");
  await time("next page", button("Next"), ".card");
  await time("values of a field", button("Add filter"), ".values");
  await time("apply a filter", page.locator(".values button").first(), ".chip");
  await time("remove it", page.locator(".chip button"), ".card + .card");
  await time("open Quality", link("Quality"), ".figures, .empty");
  await time("open Operations", link("Operations"), "table");
  await time("open Requests", link("Requests"), ".members");
  await time("open Collections", link("Collections"), ".badge");
  await time("open Search", link("Search"), ".card");
}
console.table(
  Object.fromEntries(
    [...times].map(([name, all]) => {
      const sorted = all.map(Math.round).sort((one, other) => one - other);
      return [name, { "median ms": sorted[ROUNDS >> 1], "longest ms": sorted.at(-1) }];
    }),
  ),
);

await link("Data").click();
const began = Date.now();
await link("Map").click();
const shown = await page.getByText(/^(The first|All) [\d,]+/).innerText();
console.log(`map: ${shown.split(".")[0]}; drawn after ${(Date.now() - began) / 1000} s`);
const rate = await page.locator("canvas").evaluate(async (canvas) => {
  const began = performance.now();
  let frames = 0;
  for (; performance.now() - began < 5000; frames++) {
    // Out and in again, so that all points stay in view.
    canvas.dispatchEvent(new WheelEvent("wheel", { deltaY: frames % 40 < 20 ? 5 : -5, cancelable: true }));
    await new Promise(requestAnimationFrame);
  }
  return frames / 5;
});
console.log(`map: ${rate} frames per second while it is zoomed`);
await browser.close();
