// Browsing, changing, importing and exporting points, and their map.

import { readFile } from "node:fs/promises";
import type { Page } from "@playwright/test";
import { button, confirm, expect, idsOfCards, input, open, region, run, SHOP, submit, test } from "./fixtures";

async function exported(page: Page, format: string): Promise<string> {
  await button(page, "Export").click();
  await input(page, "Format").selectOption(format);
  const [download] = await Promise.all([page.waitForEvent("download"), submit(page, "Download")]);
  return readFile(await download.path(), "utf8");
}

const choose = (page: Page, name: string, buffer: Buffer) =>
  input(page, "File").setInputFiles({ name, buffer, mimeType: "" });

test("points are paged, edited and deleted", async ({ page, demo }) => {
  await demo.create(
    "edited",
    Array.from({ length: 45 }, (_, at) => ({ parity: at % 2 ? "even" : "odd" })),
  );
  await open(page, demo, "data?collection=edited");
  await button(page, "Next").click();
  await expect.poll(async () => (await idsOfCards(page))[0]).toBe(21);
  await button(page, "Previous").click();

  const edit = async (text: string) => {
    await button(page.getByRole("article", { name: "Point 1", exact: true }), "Edit").click();
    await input(page, "Payload").fill(text);
  };
  await edit('{"ratio": 1.0, "big": 9007199254740993}');
  await submit(page, "Save");
  await expect(page.getByRole("article").first()).toContainText("9007199254740993");
  expect(await demo.text("GET", "/collections/edited/points/1")).toContain('"ratio":1.0');
  await edit('{"mine": true}');
  await demo.call("PUT", "/collections/edited/points/payload", { points: [1], payload: { theirs: true } });
  await button(page, "Save").click();
  await expect(page.getByRole("alert")).toContainText("modified after you opened it");
  await submit(page, "Cancel");

  await button(page, "Add filter").click();
  await input(page, "Field").selectOption("parity");
  await button(page, "even 22").click();
  await confirm(page, page, "Delete these points", "Delete 22 points");
  await expect(page.getByText("No points match the filter")).toBeVisible();
  await button(page, "Remove parity = even").click();
  await expect(page.getByRole("article")).toHaveCount(20);
  await confirm(page, page.getByRole("article").nth(1), "Delete", "Delete 1 point");
  expect(await demo.count("edited")).toBe(22);
  expect(await demo.count("edited", { must: { has_id: [2, 3] } })).toBe(0);
});

test("what users have written is shown, and never run", async ({ page, demo }) => {
  const markup = '<img src=x onerror="document.title=1"><script>document.title=1</script>';
  const payload = {
    title: markup,
    formula: "=1+1",
    minus: -2,
    file: "a\u202egpj.exe\u200b",
    link: "javascript:alert(1)",
    photo: `${demo.url}/photo.png`,
    [markup]: "שלום",
  };
  await demo.create("hostile", [payload]);
  const requested: string[] = [];
  page.on("request", (request) => requested.push(request.url()));
  await open(page, demo, "data?collection=hostile");
  const card = page.getByRole("article");
  await expect(card.locator("strong")).toHaveText(markup);
  await expect(card).toContainText("aU+202Egpj.exeU+200B");
  await expect(card.locator("img, script, a")).toHaveCount(0);
  expect(requested).not.toContain(payload.photo);
  await Promise.all([page.waitForRequest(payload.photo), button(page, /Load images/).click()]);
  const csv = await exported(page, "CSV, payloads only");
  expect(csv).toContain(`"'=1+1"`);
  expect(csv).toContain(",-2,");
});

test("an export is imported as the same points", async ({ page, demo }) => {
  for (const name of ["source", "target"]) await demo.create(name, []);
  const points =
    '[{"id": 18446744073709551615, "vector": [1, 2], "payload": {"id": "x", "n": 2.0}}, {"id": "42", "vector": [0.5, -1], "payload": {"a": {"b": [null]}}}]';
  await demo.call("PUT", "/collections/source/points", `{"points": ${points}}`);
  await open(page, demo, "data?collection=source");
  const file = await exported(page, "JSONL, with vectors");
  await open(page, demo, "data?collection=target&tab=import");
  await choose(page, "source.jsonl", Buffer.from(file));
  await button(page, "Import 2 rows").click();
  await expect(page.getByText("2 points written.")).toBeVisible();
  const all = async (name: string) =>
    (await demo.text("POST", `/collections/${name}/points/scroll`, { with_vector: true })).replace(/"time".*/, "");
  expect(await all("target")).toBe(await all("source"));
});

test("no data is lost with shared IDs or without vectors", async ({ page, start }) => {
  const server = await start();
  await server.create("keyed", [], { sharding_method: "custom" });
  const point = { id: 1, vector: [1, 0], payload: {} };
  for (const shard_key of [7, "a"]) {
    await server.call("PUT", "/collections/keyed/shards", { shard_key });
    await server.call("PUT", "/collections/keyed/points?wait=true", { shard_key, points: [point] });
  }
  await open(page, server, "data?collection=keyed");
  const lines = (await exported(page, "JSONL, with vectors")).trim().split("\n");
  expect(lines.map((line) => JSON.parse(line))).toEqual([7, "a"].map((shard_key) => ({ ...point, shard_key })));

  await server.create("plain", [{ n: 1 }]);
  await open(page, server, "data?collection=plain&tab=import");
  await choose(page, "edited.jsonl", Buffer.from('{"id": 1, "payload": {"n": 2}}\n{"id": 2, "payload": {"n": 3}}'));
  await button(page, "Import 2 rows").click();
  await expect(page.getByText("2 points written.")).toBeVisible();
  expect(await server.call("GET", "/collections/plain/points/1")).toEqual({ ...point, payload: { n: 2 } });
});

test("a spreadsheet's file is mapped, and its wrong rows are named", async ({ page, demo }) => {
  await demo.create("mapped", []);
  await open(page, demo, "data?collection=mapped&tab=import");
  await choose(page, "sheet.xlsx", Buffer.from("PK\x03\x04\0\0"));
  await expect(page.getByRole("alert")).toContainText("Save a spreadsheet as CSV");

  await choose(page, "commas.csv", Buffer.from("name;price\r\na;1,5\nb;2\rc;3"));
  await expect(page.getByText("The column price is stored as a string because “1,5”")).toBeVisible();
  await expect(button(page, "Import 3 rows")).toBeVisible();

  const lines = [
    "Our stock",
    "",
    "sku;name;zip;price;place",
    "7;Café;007;1.5;[1, 2]",
    "8;Short;010;2;[1]",
    "7;Again;011;3;[3, 4]",
    ";;;;",
    "9;Last;012;n/a;[5, 6]",
  ];
  await choose(page, "stock.csv", Buffer.from(lines.join("\r\n"), "latin1"));
  await input(page, "ID").selectOption("sku");
  await page.getByRole("checkbox", { name: "sku" }).uncheck();
  await button(page, "Import 4 rows").click();
  await expect(page.getByRole("table", { name: "Rejected rows" }).getByRole("row")).toHaveText([
    /Row/,
    /^5.*dimension/,
    /^6The row has the same ID as row 4/,
  ]);
  const { points } = await demo.call("POST", "/collections/mapped/points/scroll", { with_vector: true });
  expect(points).toEqual([
    { id: 7, vector: [1, 2], payload: { name: "Café", zip: "007", price: 1.5 } },
    { id: 9, vector: [5, 6], payload: { name: "Last", zip: "012" } },
  ]);

  const write =
    "import sys, pyarrow as a, pyarrow.parquet as p; p.write_table(a.table({'id': [20, 21], 'v': [[1.0, 2.0], [3.0, 4.0]]}), sys.argv[1])";
  await run(process.env.QUIVER_PYTHON ?? "python3", ["-c", write, `${demo.folder}/table.parquet`]);
  await input(page, "File").setInputFiles(`${demo.folder}/table.parquet`);
  await button(page, "Import 2 rows").click();
  await expect.poll(() => demo.count("mapped", { must: { has_id: [20, 21] } })).toBe(2);
});

test("similar points lie together on the map, and a lasso becomes a filter", async ({ page, demo }) => {
  await open(page, demo, `data?collection=${SHOP}&tab=map`);
  await input(page, "Color by").selectOption("kind");
  await expect(page.getByRole("list", { name: "Colors" }).getByRole("listitem").first()).toHaveText("lamp (240)");
  const canvas = page.locator("canvas");
  // Where the first colour is drawn.
  const lamps = await canvas.evaluate(async (element: HTMLCanvasElement) => {
    await new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)));
    const { data, width } = (element.getContext("2d") as CanvasRenderingContext2D).getImageData(
      0,
      0,
      element.width,
      element.height,
    );
    const places = [];
    for (let at = 0; at < data.length; at += 4)
      if (data[at + 3] && Math.abs(data[at] - 0x14) < 3) places.push([(at / 4) % width, Math.floor(at / 4 / width)]);
    return places;
  });
  const box = (await canvas.boundingBox()) as { x: number; y: number };
  const [xs, ys] = [lamps.map(([x]) => box.x + x), lamps.map(([, y]) => box.y + y)];
  await page.mouse.click(xs[0], ys[0]);
  await expect(page.getByRole("article")).toContainText("lamp");
  await expect(page.getByRole("article")).toBeInViewport();
  await page.evaluate(() => scrollTo(0, 0));

  const [left, top, right, bottom] = [
    Math.min(...xs) - 2,
    Math.min(...ys) - 2,
    Math.max(...xs) + 2,
    Math.max(...ys) + 2,
  ];
  await page.keyboard.down("Shift");
  await page.mouse.move(left, top);
  await page.mouse.down();
  for (const [x, y] of [
    [right, top],
    [right, bottom],
    [left, bottom],
  ])
    await page.mouse.move(x, y);
  await page.mouse.up();
  await page.keyboard.up("Shift");
  await page.getByRole("link", { name: "Show them" }).click();
  await expect(region(page, "Filter")).toContainText("240 points from the map");
  await button(page, "Add filter").click();
  await input(page, "Field").selectOption("kind");
  await expect(page.getByRole("list", { name: "Values" }).getByRole("button")).toHaveText(["lamp240"]);
  await page.keyboard.press("Escape");

  // By the keyboard alone.
  await page.getByRole("link", { name: "Map" }).press("Enter");
  await button(page, "Filter by visible points").press("Enter");
  await expect(page.getByText("now filtered to 1,920 points")).toBeVisible();
  await canvas.press("+");
  await button(page, "Filter by visible points").press("Enter");
  await expect(page.getByText("now filtered to 1,920 points")).toBeHidden();
});
