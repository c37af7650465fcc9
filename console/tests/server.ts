// A server in a folder of its own, on free ports.

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect } from "@playwright/test";

export const BINARY = process.env.QUIVER_BINARY ?? "quiver";
export const KEY = "a-long-key-that-may-do-everything";
export const READ_KEY = "a-key-that-reads";

const taken = new Set<number>();

/** The kernel gives no other socket a port of this range, and the other worker and suites have ranges of their own. */
export async function freePorts(count: number): Promise<number[]> {
  const ports: number[] = [];
  while (ports.length < count) {
    const port = 7_000 + 1_000 * Number(process.env.TEST_PARALLEL_INDEX ?? 0) + Math.floor(Math.random() * 1_000);
    if (taken.has(port)) continue;
    taken.add(port);
    const listener = createServer().listen(port, "127.0.0.1");
    try {
      await once(listener, "listening");
    } catch {
      continue;
    }
    await once(listener.close(), "close");
    ports.push(port);
  }
  return ports;
}

export class Server {
  readonly folder = mkdtempSync(join(tmpdir(), "quiver-console-"));
  private process?: ChildProcess;
  private log = "";

  /** `settings`: without `QUIVER__`. */
  constructor(
    readonly ports: number[],
    private readonly settings: Record<string, string> = {},
    private readonly flags: string[] = [],
  ) {
    mkdirSync(join(this.folder, "backups"));
  }

  get url(): string {
    return `http://127.0.0.1:${this.ports[0]}`;
  }

  async start(): Promise<this> {
    const variables = Object.entries(this.settings).map(([name, value]) => [`QUIVER__${name}`, value]);
    const flags = ["serve", "--http-port", `${this.ports[0]}`, "--grpc-port", `${this.ports[1]}`, ...this.flags];
    const process_ = spawn(BINARY, flags, {
      cwd: this.folder,
      env: { ...process.env, ...Object.fromEntries(variables) },
    });
    for (const stream of [process_.stdout, process_.stderr])
      stream.on("data", (text) => (this.log = (this.log + text).slice(-2000)));
    this.process = process_;
    const state = () =>
      fetch(`${this.url}/readyz`).then(
        (response) => (response.ok ? "ready" : this.log),
        () => this.log,
      );
    await expect.poll(state, { intervals: [100], timeout: 100_000 }).toBe("ready");
    return this;
  }

  signal(name: NodeJS.Signals): void {
    this.process?.kill(name);
  }

  async kill(): Promise<void> {
    if (this.process?.kill("SIGKILL")) await once(this.process, "exit");
  }

  async remove(): Promise<void> {
    await this.kill();
    rmSync(this.folder, { recursive: true, force: true });
  }

  /** The body of the answer as it is, which has to be a success. */
  async text(method: string, path: string, body?: unknown): Promise<string> {
    const headers = { "api-key": KEY, "content-type": "application/json" };
    const response = await fetch(this.url + path, {
      method,
      headers,
      body: typeof body === "string" ? body : JSON.stringify(body),
    });
    const text = await response.text();
    expect(response.ok, text).toBe(true);
    return text;
  }

  async call(method: string, path: string, body?: unknown) {
    return JSON.parse(await this.text(method, path, body)).result;
  }

  async count(collection: string, filter?: object): Promise<number> {
    return (await this.call("POST", `/collections/${collection}/points/count`, { filter })).count;
  }

  /** With vectors of two numbers. */
  async create(collection: string, payloads: object[], settings = {}): Promise<void> {
    await this.call("PUT", `/collections/${collection}`, { vectors: { size: 2, distance: "Dot" }, ...settings });
    const points = payloads.map((payload, at) => ({ id: at + 1, vector: [1, at], payload }));
    if (points.length) await this.call("PUT", `/collections/${collection}/points?wait=true`, { points });
  }
}
