// Search, and why a result is one.

import type { Page } from "@playwright/test";
import { button, expect, idsOfCards, input, open, region, run, SHOP, search, submit, test } from "./fixtures";
import { KEY, type Server } from "./server";

async function expectHits(page: Page, server: Server, collection: string, query: object): Promise<number[]> {
  const { points } = await server.call("POST", `/collections/${collection}/points/query`, query);
  const ids = points.map((point: { id: number }) => point.id);
  expect(ids).toHaveLength(10);
  await expect.poll(() => idsOfCards(page)).toEqual(ids);
  return ids;
}

/** The numbers of each stage in the dialog: its terms, and then its score. */
async function arithmetic(page: Page): Promise<number[][]> {
  await button(page, "Why?").first().click();
  const stages = page.locator(".standings > li");
  await expect(stages.first()).toBeVisible();
  return Promise.all(
    (await stages.all()).map(async (stage) => (await stage.locator("dd").allTextContents()).map(Number)),
  );
}

test("the demo's words are searched by a word, a point and a vector", async ({ page, demo }) => {
  await open(page, demo, "search?collection=glove");
  await search(page, "Text", "Paris");
  await expectHits(page, demo, "glove", { query: 1035 });
  await button(page.getByRole("article").filter({ hasText: "france" }), "Similar").click();
  await expect(page.getByRole("article").filter({ hasText: "belgium" })).toBeVisible();

  const { vector } = await demo.call("GET", "/collections/glove/points/500");
  await search(page, "Vector", vector.join("\t"));
  await expectHits(page, demo, "glove", { query: vector });
  for (const [kind, question, error] of [
    ["Vector", "1, x", "A vector must be a list of numbers"],
    ["Vector", "1 2", "dimension"],
    ["Point", "18446744073709551615", "18446744073709551615"],
  ] as const) {
    await search(page, kind, question);
    await expect(page.getByRole("alert")).toContainText(error);
  }
});

test("a filter is built of values with their counts, and a score is taken apart", async ({ page, demo }) => {
  const text = "blue lamp for reading";
  await open(page, demo, `search?collection=${SHOP}`);
  await search(page, "Text", text);
  await expectHits(page, demo, SHOP, { query: { text } });

  await button(page, "Add filter").click();
  await input(page, "Field").selectOption("material");
  await button(page, "oak 320").click();
  await button(page, "Add filter").click();
  await input(page, "Field").selectOption("price");
  await expect(page.getByText(/320 values, from \d+ to/)).toBeVisible();
  await input(page, "Clause").selectOption("must not match");
  await input(page, "From").fill("many");
  await button(page, "Add").click();
  await expect(page.getByRole("alert")).toContainText("is not a valid integer");
  await input(page, "From").fill("500");
  await submit(page, "Add");
  const filter = {
    must: { key: "material", match: { value: "oak" } },
    must_not: { key: "price", range: { gte: 500 } },
  };
  await expectHits(page, demo, SHOP, { query: { text }, filter });
  await expect(region(page, "Filter")).toContainText(`${await demo.count(SHOP, filter)} points`);

  const stages = await arithmetic(page);
  // "blue" and "lamp" are in the title; "lamp" and "reading" in the text; it is in both lists.
  expect(stages.map((numbers) => numbers.length - 1)).toEqual([2, 2, 2]);
  for (const [first, second, total] of stages) expect((first + second) / total).toBeCloseTo(1, 2);
  await expect(page.getByRole("dialog").getByText("met", { exact: true })).toHaveCount(2);
  await page.keyboard.press("Escape");
  await expect(button(page, "Why?").first()).toBeFocused();
  await button(page, "Remove material = oak").click();
  await expectHits(page, demo, SHOP, { query: { text }, filter: { must_not: filter.must_not } });
});

test("stages are edited, and two settings compared", async ({ page, demo }) => {
  await open(page, demo, `search?collection=${SHOP}`);
  await search(page, "Point", "41");
  const nearest = await expectHits(page, demo, SHOP, { query: 41, using: "look" });
  await button(page, "Compare").click();
  const second = region(page, "Variant B");
  await button(second, "+ Formula").click();
  await button(second, /^Formula/).click();
  await input(page.getByRole("dialog").locator("form"), "Formula").fill("score + nonsense(1)");
  await button(page, "Apply").click();
  await expect(page.getByRole("alert")).toContainText("cannot contain nonsense(1)");
  await input(page.getByRole("dialog").locator("form"), "Formula").fill(
    'score + 0.1 * rating - (colour == "blue") / 2',
  );
  await submit(page, "Apply");

  const { points } = await demo.call("POST", `/collections/${SHOP}/points/query`, {
    query: 41,
    using: "look",
    limit: 50,
    with_payload: true,
  });
  const valued = points.map(({ id, score, payload }) => ({
    id,
    value: score + 0.1 * payload.rating - Number(payload.colour === "blue") / 2,
  }));
  const best = valued
    .sort((one, other) => other.value - one.value)
    .slice(0, 10)
    .map((one) => one.id);
  await expect.poll(() => idsOfCards(second)).toEqual(best);
  await expect(second.getByText("new", { exact: true })).toHaveCount(best.filter((id) => !nearest.includes(id)).length);
  await button(second, "Why?").first().click();
  await expect(page.locator(".standings > li").last().locator("dt")).toHaveText([
    "score",
    "+ 0.1 * rating",
    /colour == "blue"/,
    "= Score",
  ]);
  await page.keyboard.press("Escape");

  await button(second, /^Formula/).click();
  await submit(page, "Remove this stage");
  await expect.poll(() => idsOfCards(second)).toEqual(nearest);
  await button(page, "Stop comparing").click();

  await button(page, "+ Fusion").click();
  await button(page, /^Fusion: RRF/).click();
  await input(page, "Method").selectOption("dbsf");
  await submit(page, "Apply");
  const prefetch = ["look", "text"].map((using) => ({ query: 41, using, limit: 50 }));
  await expectHits(page, demo, SHOP, { prefetch, query: { fusion: "dbsf" } });
  expect((await arithmetic(page)).at(-1)?.length).toBeGreaterThan(1);
});

test("a copied request runs, and finds the same", async ({ page, context, demo }) => {
  await context.grantPermissions(["clipboard-read", "clipboard-write"]);
  await open(page, demo, `search?collection=${SHOP}`);
  const text = `a "green" sofa, it's true: $(false) \\`;
  await search(page, "Text", text);
  const ids = await expectHits(page, demo, SHOP, { query: { text } });
  await button(page, "Copy as…").click();
  const programs = {
    curl: ["bash", "-c"],
    Python: [process.env.QUIVER_PYTHON ?? "python3", "-c"],
    JavaScript: ["node", "--input-type=module", "-e"],
  };
  for (const [language, [program, ...flags]] of Object.entries(programs)) {
    await page.getByRole("radio", { name: language }).check();
    await button(page, "Copy").click();
    await expect(button(page, "Copied")).toBeVisible();
    const code = await page.evaluate(() => navigator.clipboard.readText());
    expect(code).not.toContain(KEY);
    // The JavaScript client is among the modules of those tests.
    const { stdout } = await run(program, [...flags, code], {
      cwd: "../tests",
      env: { ...process.env, QUIVER_API_KEY: KEY, FORCE_COLOR: "0" },
    });
    expect(
      [...stdout.matchAll(/(?:^|"id":)(\d+)/gm)].map(([, id]) => Number(id)),
      language,
    ).toEqual(ids);
  }
});

test("a reranker is a stage where the server has one", async ({ page, start }) => {
  const server = await start({}, ["--model", "cross-encoder/ms-marco-MiniLM-L6-v2"]);
  const texts = [
    "Capital capital capital, and France.",
    "Paris is the capital of France, and by far its largest city as well.",
  ];
  await server.call("PUT", "/collections/texts", {
    sparse_vectors: { words: {} },
    metadata: { inference_models: { words: "qdrant/bm25" } },
  });
  await server.call("PUT", "/collections/texts/points", {
    points: texts.map((text, id) => ({ id, vector: text, payload: { heading: text, text: "See above." } })),
  });
  await open(page, server, "search");
  await search(page, "Text", "What is the capital of France?");
  await expect.poll(() => idsOfCards(page)).toEqual([0, 1]);
  await button(page, "+ Rerank").click();
  await expect.poll(() => idsOfCards(page)).toEqual([1, 0]);
  await button(page, "Why?").first().click();
  await expect(page.locator(".standings .badge")).toHaveText(["rank 2 of 2", "rank 1 of 2"]);
});
