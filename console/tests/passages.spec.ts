// How the passages of an import are shown.

import { button, expect, open, search, test } from "./fixtures";

const ROWS = Array.from({ length: 14 }, (_, at) => `🫖 Kettle model ${at} | ${1000 + at} | ${2000 + at}`);
const TOASTER = `Toaster, ${"with a long description, ".repeat(8)}in red | 17 | 42`;
const TABLE = ["Product | 2022 | 2023", ...ROWS, TOASTER].join("\n");
const CODE = "def boil(kettle):\n    if kettle.is_full:\n\n        kettle.heat()";

test("rows and code are lines, and the import's own field is folded away", async ({ page, start }, info) => {
  const server = await start();
  await server.call("PUT", "/collections/files", {
    sparse_vectors: { words: {} },
    metadata: { inference_models: { words: "qdrant/bm25" } },
  });
  await server.call("PUT", "/collections/files/points?wait=true", {
    points: [TABLE, CODE].map((text, id) => ({ id, vector: text, payload: { text, _import: { file: "/srv/file" } } })),
  });

  await open(page, server, "search");
  await search(page, "Text", "toaster");
  const lines = page.locator(".lines > span");
  await expect(lines).toHaveCount(ROWS.length + 2);
  await expect(lines.first()).toContainText("Product | 2022 | 2023");
  await expect(lines.last().locator("mark")).toHaveText([/^Toaster$/]);
  await expect(page.locator("mark")).toHaveCount(1);
  await expect(page.getByRole("article")).not.toContainText("_import");
  await page.screenshot({ path: info.outputPath("search.png"), fullPage: true });
  await button(page, "1 more field").click();
  await expect(page.getByRole("article")).toContainText("_import");

  await open(page, server, "data");
  const code = page.locator(".lines.indented");
  await expect(code.locator("> span")).toHaveCount(4);
  // Unlike the text of the element, this is what the browser shows.
  expect(await code.innerText()).toContain("\n        kettle.heat()");
  await page.screenshot({ path: info.outputPath("data.png"), fullPage: true });
});

test("a passage without a heading is titled by its file and its page", async ({ page, start }) => {
  const server = await start();
  await server.call("PUT", "/collections/files", {
    sparse_vectors: { words: {} },
    metadata: { inference_models: { words: "qdrant/bm25" } },
  });
  const payloads = [
    { text: "The kettle boils.", source: "docs/manual.pdf", page: 3, heading: "" },
    { text: "The kettle is made of steel and has a lid.", source: "docs/manual.pdf", page: 4, heading: "Parts" },
  ];
  await server.call("PUT", "/collections/files/points?wait=true", {
    points: payloads.map((payload, id) => ({ id, vector: payload.text, payload })),
  });

  await open(page, server, "search");
  await search(page, "Text", "kettle");
  await expect(page.locator("article header strong")).toHaveText(["manual.pdf, page 3", "Parts"]);
});
