// Quality, load, slow requests, backups, the cluster, and the editor of requests.

import { stat } from "node:fs/promises";
import { quantile } from "../src/api/metrics";
import { button, confirm, expect, input, open, region, SHOP, submit, test } from "./fixtures";
import { freePorts } from "./server";

test("recall is measured, and quantization tried on a sample", async ({ page, demo }) => {
  await open(page, demo, "quality?collection=glove");
  const exact = page.waitForResponse((response) => response.request().postData()?.includes('"exact":true') ?? false);
  await button(page, "Measure").click();
  // Stored vectors as queries would overstate the recall. Each would find itself, with a cosine of 1.
  const truth: { points: { score: number }[] }[] = (await (await exact).json()).result;
  expect(Math.max(...truth.flatMap(({ points }) => points.map((hit) => hit.score)))).toBeLessThan(0.9999);
  const cells = page.getByRole("table", { name: "Speed versus recall" }).locator("td:nth-child(2)");
  await expect(cells).toHaveCount(7);
  const recalls = (await cells.allTextContents()).map(Number.parseFloat);
  // The queries are random, so the first recall varies by several points around 90 %.
  expect(recalls[0]).toBeLessThan(recalls[5] as number);
  expect(recalls[5]).toBeGreaterThan(96);
  await expect(region(page, "Recall of live searches")).toContainText(/Current recall\d+\.\d %/);

  await open(page, demo, `quality?collection=${SHOP}`);
  await button(page, "Try on a sample").click();
  await confirm(page, page.getByRole("row", { name: "4 bits" }), "Enable");
  expect(
    (await demo.call("GET", `/collections/${SHOP}`)).config.params.vectors.look.quantization_config,
  ).toHaveProperty("turbo");
  expect(await demo.text("GET", "/collections")).not.toContain("trial");
});

test("percentiles are interpolated within buckets", () => {
  const buckets: [number, number][] = [
    [1, 50],
    [3, 90],
    [Infinity, 100],
  ];
  expect([0.25, 0.7, 0.99].map((share) => quantile(buckets, share))).toEqual([0.5, 2, 3]);
  expect(quantile([[1, 0]], 0.5)).toBeNull();
});

test("load is charted, and a slow request leads to its missing index", async ({ page, demo }) => {
  await open(page, demo, "operations?collection=glove");
  await expect(region(page, "Memory of glove")).toContainText(/On disk.*Vector index\D*[\d.]+ MB0 B/);
  await expect(region(page, "Indexing of glove")).toContainText("All vectors are indexed");
  // A match of one value skips most payloads, and may be too fast for the list of slow requests.
  await demo.count("glove", { must: { key: "word", match: { except: ["rome"] } } });
  await expect(page.getByRole("img", { name: "Latency" })).toBeVisible();

  await page.getByRole("link", { name: "Slow requests" }).click();
  await button(page.getByRole("row", { name: /count.*filtered by word/ }), "Explain").click();
  await expect(
    page.getByText(
      /has no index, so 20,000 points were checked one by one. An index \(keyword\) would use roughly [\d.]+ MB/,
    ),
  ).toBeVisible();
});

test("a collection is restored to a moment, and a snapshot is downloaded", async ({ page, start }) => {
  const server = await start({ BACKUPS__PATH: "backups" });
  await server.create("notes", [{}, {}, {}]);
  await open(page, server, "operations?tab=backups");
  await confirm(page, page, "Back up now");
  await expect(
    page.getByRole("table", { name: "Backups" }).getByRole("cell", { name: "3", exact: true }).first(),
  ).toBeVisible();
  // Moments are chosen by the second.
  const before = Math.ceil(Date.now() / 1000) * 1000;
  await page.waitForTimeout(before + 1100 - Date.now());
  await server.call("POST", "/collections/notes/points/delete", { points: [1, 2] });
  await page.reload();
  await input(page, "Timeline").fill(String(before));
  await confirm(page, page, "Restore");
  await expect(page.getByRole("option", { name: "notes-restored" })).toBeAttached();
  expect([await server.count("notes"), await server.count("notes-restored")]).toEqual([1, 3]);
  await input(page, "Mode").selectOption("Restore missing points");
  await confirm(page, page, "Restore");
  await expect(page.getByText("2 points restored")).toBeVisible();

  await confirm(page, page, "Create snapshot");
  const [download] = await Promise.all([page.waitForEvent("download"), button(page, "Download").click()]);
  expect((await stat(await download.path())).size).toBe(
    (await server.call("GET", "/collections/notes/snapshots"))[0].size,
  );
  await button(page, "Recover from a file").click();
  await input(page, "File").setInputFiles(await download.path());
  await input(page, "Target collection").fill("recovered");
  await submit(page, "Recover");
  expect(await server.count("recovered")).toBe(3);
  await confirm(page, page, "Delete");
  expect(await server.call("GET", "/collections/notes/snapshots")).toEqual([]);
});

test("a cluster is split, drained and repaired", async ({ page, start }) => {
  const ports = await freePorts(12);
  const addresses = [0, 1, 2, 3].map((node) => `127.0.0.1:${ports[8 + node]}`);
  const nodes = await Promise.all(
    addresses.map((address, node) => {
      const flags = [
        "--cluster",
        "--peer-port",
        `${ports[8 + node]}`,
        "--uri",
        `http://${address}`,
        "--bootstrap",
        addresses.map((one) => `http://${one}`).join(),
      ];
      return start({}, flags, ports.slice(2 * node, 2 * node + 2));
    }),
  );
  await nodes[0].create("spread", Array(100).fill({}), { replication_factor: 3 });
  await open(page, nodes[0], "operations?tab=cluster");
  const card = (node: number) => page.getByRole("listitem", { name: addresses[node] });
  await confirm(page, page, "Split or merge", "Start");
  await expect(page.locator(".replica")).toHaveCount(6);
  await expect(button(page, "Split or merge")).toBeVisible();

  await confirm(page, card(3), "Drain");
  await expect(card(3)).toContainText(/draining.*replicas: 0/);
  await expect(page.locator(".replica.leader")).toHaveCount(2);
  await expect(page.locator(".replica")).toHaveCount(6);
  await confirm(page, card(3), "Resume");
  await expect(card(3).locator(".badge")).toHaveText("up");
  // A resumed node starts a rebalancing. If that outlasted the repair, it would move a replica back to the killed node.
  await expect(card(3)).toContainText("replicas: 1");
  await expect(async () => {
    const { shard_transfers, local_shards, remote_shards } = await nodes[0].call("GET", "/collections/spread/cluster");
    expect([shard_transfers.length, local_shards.length + remote_shards.length]).toEqual([0, 6]);
  }).toPass({ timeout: 40_000 });

  await nodes[1].kill();
  await expect(card(1)).toContainText("not responding");
  if (process.env.QUIVER_PICTURES) await page.screenshot({ path: `${process.env.QUIVER_PICTURES}/cluster-failed.png` });
  await expect(async () => {
    if (await button(page, "Repair").count()) await confirm(page, page, "Repair");
    await expect(card(1)).toContainText("replicas: 0", { timeout: 2000 });
  }).toPass({ timeout: 40_000 });
  await expect(page.locator(".replica:not(.broken, .arriving)")).toHaveCount(6);
  await confirm(page, card(1), "Remove");
  await expect(card(1)).toBeHidden();
  await confirm(page, page, "Rebalance");
  expect(await nodes[0].count("spread")).toBe(100);
});

test("requests are completed, documented, sent and remembered", async ({ page, demo }) => {
  await open(page, demo, `requests?collection=${SHOP}`);
  const line = input(page, "Method and path");
  await line.fill(`POST /collections/${SHOP}/facet`);
  await expect(region(page, "Documentation")).toContainText("Number of points per value of a field");
  await page.locator("summary", { hasText: "filter" }).click();
  await expect(page.locator("summary", { hasText: "must_not" })).toBeVisible();

  await input(page, "Body").fill("");
  // A member of the document, then a field of the collection.
  for (const [typed, offered] of [
    ['{"ke', "key"],
    ['"mat', "material"],
  ]) {
    await page.keyboard.type(typed);
    await page.getByRole("option", { name: offered, exact: true }).click();
  }
  await page.keyboard.press("Control+Enter");
  await expect(region(page, "Response")).toContainText(/HTTP 200.*"value": "bamboo"/s);

  await line.fill("GET /collections/absent");
  await button(page, "Send").click();
  await expect(region(page, "Response")).toContainText("HTTP 404");
  await button(region(page, "History"), /facet/).click();
  await expect(input(page, "Body")).toHaveText('{"key": "material"}');
});
