// Cold shards and forks.

import { button, expect, input, open, submit, test } from "./fixtures";

test("cold shards are shown and forked, and wake only on request", async ({ page, start }) => {
  const server = await start({ BACKUPS__PATH: "backups" });
  await server.create("books", [{ title: "Emma" }, { title: "Ulysses" }], { shard_number: 2 });
  await server.call("POST", "/collections/books/offload", {});
  const coldShards = async (name: string) => (await server.call("GET", `/collections/${name}`)).cold?.shards_count;
  const pointRequests: string[] = [];
  page.on("request", (request) => request.url().includes("/points") && pointRequests.push(request.url()));

  await open(page, server, "collections");
  await expect(page.getByRole("row", { name: "books" })).toContainText("2 cold shards");
  await button(page, "Fork").click();
  await input(page, "Name of the fork").fill("books");
  await button(page.getByRole("dialog"), "Fork").click();
  await expect(page.getByRole("alert")).toContainText("already exists");
  await input(page, "Name of the fork").fill("draft");
  await submit(page, "Fork");
  await expect(page.getByRole("row", { name: "draft" })).toContainText("2 cold shards");

  await open(page, server, "operations?tab=cluster&collection=books");
  await expect(page.getByText("Not listed: 2 cold shards")).toBeVisible();
  // This page reads the collection's fields for its suggestions.
  const described = page.waitForResponse(`${server.url}/collections/books`);
  await open(page, server, "requests?collection=books");
  await described;
  await open(page, server, "data?collection=draft");
  await expect(page.getByText("This collection has 2 cold shards")).toBeVisible();
  expect([pointRequests, await coldShards("books"), await coldShards("draft")]).toEqual([[], 2, 2]);

  await button(page, "Wake and open").click();
  await expect(page.getByText("Ulysses")).toBeVisible();
  expect([await coldShards("books"), await coldShards("draft")]).toEqual([2, undefined]);
});
