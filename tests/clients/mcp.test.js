// The built-in MCP server, through the official client. The Python client of test_mcp.py is older than revision 2026-07-28.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { Client, StreamableHTTPClientTransport } from "@modelcontextprotocol/client";

import { startServer } from "./quiver_server.js";

let server;
before(async () => (server = await startServer()));
after(() => server.stop());

for (const [mode, revision] of [["auto", "2026-07-28"], ["legacy", "2025-11-25"]]) {
  test(`all tools work in revision ${revision}`, async (context) => {
    const client = new Client({ name: "test", version: "1" }, { versionNegotiation: { mode } });
    context.after(() => client.close());
    await client.connect(new StreamableHTTPClientTransport(new URL("/mcp", server.url)));
    assert.equal(client.getNegotiatedProtocolVersion(), revision);
    assert.equal(client.getServerVersion().name, "quiver");
    assert.equal((await client.listTools()).tools.length, 4);

    const call = async (name, given) => (await client.callTool({ name, arguments: given })).structuredContent;
    const [collection, text] = [mode, "Foxes are red."];
    const { id } = await call("store", { collection, text });
    assert.equal((await call("search", { collection, query: "fox" })).passages[0].id, id);
    assert.deepEqual((await call("fetch", { collection, ids: [id] })).passages, [{ id, payload: { text } }]);
    assert.equal((await call("list_collections", { containing: collection })).collections[0].entries, 1);
    await assert.rejects(call("drop", {}), /no tool `drop`/);
  });
}
