// The matching words of a text search.

import AxeBuilder from "@axe-core/playwright";
import { button, expect, open, search, test } from "./fixtures";

const MARKUP = `🎻👨‍👩‍👧 <b>Musical</b> <img src=x onerror="throw 1"> &amp; <mark>𝒜</mark> instruments 🎺 are tuned daily.`;
const LONG = `${"😀 Nothing of interest is said here. ".repeat(20)}${MARKUP}${" Nor is anything said later.".repeat(20)}`;

test("matches are marked in texts with markup and emoji", async ({ page, start }, info) => {
  const server = await start();
  await server.call("PUT", "/collections/notes", {
    sparse_vectors: { words: {} },
    metadata: { inference_models: { words: "qdrant/bm25" }, inference_options: { words: { fuzzy: true } } },
  });
  for (const field_name of ["heading", "text"])
    await server.call("PUT", "/collections/notes/index?wait=true", { field_name, field_schema: "text" });
  await server.call("PUT", "/collections/notes/points?wait=true", {
    points: [`\u202e${MARKUP}`, LONG].map((text, id) => ({
      id,
      vector: text,
      payload: { heading: "Orchestra", text },
    })),
  });
  await open(page, server, "search");
  await search(page, "Text", "musicla instrument");
  const [short, long] = [0, 1].map((at) => page.getByRole("article").nth(at));
  for (const card of [short, long]) await expect(card.locator("mark")).toHaveText([/^Musical$/, /^instruments$/]);
  await expect(short.locator("dd")).toHaveText(`U+202E${MARKUP}`);
  await expect(long.locator("dd")).toHaveText(/^… .{1,300}… more$/u);
  await expect(page.locator(".card b, .card img")).toHaveCount(0);
  for (const colorScheme of ["dark", "light"] as const) {
    await page.emulateMedia({ colorScheme });
    await page.screenshot({ path: info.outputPath(`${colorScheme}.png`) });
    expect((await new AxeBuilder({ page }).include("mark").withRules("color-contrast").analyze()).violations).toEqual(
      [],
    );
  }

  await button(long, "… more").click();
  await expect(long.locator("dd")).toHaveText(LONG);
  await expect(long.locator("mark")).toHaveText([/^Musical$/, /^instruments$/]);
  await button(short, "Similar").click();
  await expect(page.getByRole("article")).toHaveCount(1);
  await expect(page.locator("mark")).toHaveCount(0);
});

test("the field of a text index is marked, even as a title or a nested list", async ({ page, start }) => {
  const server = await start();
  for (const field_name of ["title", "book.lines"]) {
    await server.create(field_name, [{ title: "🦊 A red fox", book: { lines: ["🐕 A dog", "and a fox"] } }]);
    const field_schema = { type: "text", scoring: true };
    await server.call("PUT", `/collections/${field_name}/index?wait=true`, { field_name, field_schema });
  }
  for (const [collection, place] of [
    ["title", "header"],
    ["book.lines", "dd"],
  ]) {
    await open(page, server, `search?collection=${collection}`);
    await search(page, "Text", "fox");
    await expect(page.locator(`.card ${place} mark`)).toHaveText([/^fox$/]);
    await expect(button(page, "… more")).toHaveCount(0);
  }
});
