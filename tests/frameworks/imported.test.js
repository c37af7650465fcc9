// The recipe in docs/rag.md, with which LangChain.js reads a collection that `quiver import` made.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";

import { findBinary, startServer } from "../clients/quiver_server.js";

const fromHere = (path) => fileURLToPath(new URL(path, import.meta.url));

test("the TypeScript retriever compiles, and finds passages with their sources", async (context) => {
  const [server, directory] = [await startServer(), mkdtempSync(join(tmpdir(), "quiver-test-"))];
  context.after(() => server.stop().then(() => rmSync(directory, { recursive: true })));
  const run = (program, ...words) => execFileSync(program, words, { cwd: directory, encoding: "utf8", stdio: ["ignore", "inherit", "inherit"] });
  writeFileSync(join(directory, "guide.md"), "# Strings\n\nA violin has four.\n\n# Garden\n\nA potato grows underground.\n");
  run(findBinary(), "import", "manual", "guide.md", "--url", server.url);

  const [, recipe] = readFileSync(fromHere("../../docs/rag.md"), "utf8").match(/```typescript\n(.*?)```/s);
  writeFileSync(join(directory, "recipe.mts"), recipe.replace("http://localhost:6333", server.url));
  symlinkSync(fromHere("../node_modules"), join(directory, "node_modules"));
  run("node_modules/.bin/tsc", "--strict", "--skipLibCheck", "--module", "nodenext", "--target", "es2022", "recipe.mts");

  const { retriever } = await import(join(directory, "recipe.mjs"));
  const [best] = await retriever.invoke("Where do potatoes grow?");
  assert.equal(best.pageContent, "A potato grows underground.");
  assert.deepEqual([best.metadata.source, best.metadata.heading, best.metadata._import], ["guide.md", "Garden", undefined]);
});
