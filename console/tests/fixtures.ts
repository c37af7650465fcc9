// What tests begin with: servers, and a page that must neither throw nor break its content security policy.

import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { test as base, expect, type Locator, type Page } from "@playwright/test";
import { BINARY, freePorts, KEY, READ_KEY, Server } from "./server";

export { expect };
export const run = promisify(execFile);
export const SHOP = "sample-shop";

/** Opens a page of the console, signed in. */
export async function open(page: Page, server: Server, route: string, key = KEY): Promise<void> {
  if (!page.url().startsWith(server.url)) {
    await page.addInitScript(
      (text) => sessionStorage.getItem("key") ?? sessionStorage.setItem("key", text),
      JSON.stringify(key),
    );
  }
  await page.goto(`${server.url}/dashboard#/${route}`);
}

export const button = (within: Page | Locator, name: string | RegExp): Locator =>
  within.getByRole("button", { name, exact: true });
export const input = (within: Page | Locator, label: string | RegExp): Locator =>
  within.getByLabel(label, { exact: true });
export const region = (page: Page, name: string | RegExp): Locator => page.getByRole("region", { name, exact: true });

/** Presses a button, and then the one that its dialog asks with. */
export async function confirm(
  page: Page,
  within: Page | Locator,
  name: string,
  action: string | RegExp = name,
): Promise<void> {
  await button(within, name).first().click();
  await submit(page, action);
}

export async function submit(page: Page, action: string | RegExp): Promise<void> {
  await button(page.getByRole("dialog"), action).click();
  await expect(page.getByRole("dialog")).toBeHidden();
}

export async function search(page: Page, kind: "Text" | "Point" | "Vector", question: string): Promise<void> {
  await page.getByRole("radio", { name: kind }).check();
  await input(page, "Query").fill(question);
  await input(page, "Query").press("Enter");
}

export async function idsOfCards(within: Page | Locator): Promise<number[]> {
  return (await within.locator(".card .id bdi").allTextContents()).map(Number);
}

interface Fixtures {
  /** Starts a server that goes with the test. */
  start: (settings?: Record<string, string>, flags?: string[], ports?: number[]) => Promise<Server>;
}

/** With the demo's words, the sample, and all that can be switched on. */
const DEMO = {
  SERVICE__API_KEY: KEY,
  SERVICE__READ_ONLY_API_KEY: READ_KEY,
  SERVICE__JWT_RBAC: "true",
  SERVICE__SLOW_QUERY_SECS: "0.005",
  AUDIT__ENABLED: "true",
  BACKUPS__PATH: "backups",
};

export const test = base.extend<Fixtures, { demo: Server }>({
  page: async ({ page }, use) => {
    const faults: string[] = [];
    page.on("pageerror", (error) => faults.push(error.message));
    page.on("console", (message) => message.text().includes("Content Security Policy") && faults.push(message.text()));
    await use(page);
    expect(faults).toEqual([]);
  },
  start: async ({ page: _ }, use) => {
    const servers: Server[] = [];
    await use(async (settings, flags, ports) => {
      const server = new Server(ports ?? (await freePorts(2)), settings, flags);
      servers.push(server);
      return server.start();
    });
    await Promise.all(servers.map((server) => server.remove()));
  },
  demo: [
    async ({ browser }, use) => {
      const server = new Server(await freePorts(2), DEMO);
      try {
        await server.start();
        const words = process.env.QUIVER_WORDS;
        const load = [
          "bench",
          "load",
          "--url",
          `http://127.0.0.1:${server.ports[1]}`,
          "--api-key",
          KEY,
          "--collection",
          "glove",
        ];
        const loading = run(BINARY, [
          ...load,
          "--base",
          `${words}/base.npy`,
          "--payload",
          `${words}/words.jsonl`,
          "--metric",
          "cosine",
        ]);
        const page = await browser.newPage();
        await open(page, server, "collections");
        await Promise.all([loading, button(page, "Load the sample and take the tour").click()]);
        await expect(region(page, "Tour")).toBeVisible();
        await page.close();
        // So few would be scanned.
        await server.call("PATCH", "/collections/glove", { hnsw_config: { full_scan_threshold: 10 } });
        await use(server);
      } finally {
        await server.remove();
      }
    },
    { scope: "worker", timeout: 300_000 },
  ],
});
