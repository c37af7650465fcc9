// The points that pass the filter, as a file.

import Papa from "papaparse";
import { useState } from "preact/hooks";
import { call } from "../api/client";
import { countPoints, pages } from "../api/points";
import type { Filter, Payload, Point } from "../api/types";
import type { Collection } from "../collection/describe";
import { download } from "../lib/download";
import { points } from "../lib/format";
import { stringify } from "../lib/json";
import { t } from "../texts";
import { type Closable, FormDialog } from "../ui/dialog";
import { optionsOf, Select } from "../ui/inputs";

type Format = "whole" | "payloads" | "csv";

const PAGE = 1000;

function csvOf(all: Point[]): string {
  const names = [...new Set(all.flatMap((point) => Object.keys(point.payload ?? {})))];
  const cell = (value: unknown) => (value == null ? "" : typeof value === "string" ? value : stringify(value));
  const keyed = all.some((point) => point.shard_key != null) ? ["shard_key" as const] : [];
  const own = ["id" as const, ...keyed];
  const fields = [...own.map((name) => (names.includes(name) ? `point_${name}` : name)), ...names];
  const data = all.map((point) =>
    [...own.map((name) => point[name]), ...names.map((name) => (point.payload as Payload | null)?.[name])].map(cell),
  );
  // A spreadsheet would run what looks like a formula; and without the mark it does not take the file for UTF-8.
  const escapeFormulae = /^(?!-[\d.]+(e[+-]?\d+)?$)[=+\-@\t\r]/;
  return `\ufeff${Papa.unparse({ fields, data }, { escapeFormulae })}`;
}

const lineOf = ({ id, shard_key, vector, payload }: Point) => `${stringify({ id, shard_key, vector, payload })}\n`;

/** Shard keys may share IDs, and a scroll returns each ID once, so each key is read by itself. */
async function shardKeysOf({ name, info }: Collection, signal: AbortSignal) {
  if (info?.config.params.sharding_method !== "custom") return [undefined];
  const options = { path: { collection_name: name }, signal };
  const { result } = await call("get", "/collections/{collection_name}/shards", options);
  return result.shard_keys.map(({ key }) => key);
}

export function ExportDialog({ collection, filter, close }: Closable & { collection: Collection; filter?: Filter }) {
  const { name } = collection;
  const [format, setFormat] = useState<Format>("whole");
  const [read, setRead] = useState(0);
  const submit = async (signal: AbortSignal) => {
    const body = { filter, limit: PAGE, with_payload: true, with_vector: format === "whole" };
    const lines: Blob[] = [];
    const rows: Point[] = [];
    setRead(0);
    const before = await countPoints(name, filter, signal);
    let count = 0;
    for (const shard_key of await shardKeysOf(collection, signal)) {
      for await (const page of pages(name, { ...body, shard_key }, { signal, isVerbatim: true })) {
        if (format === "csv") rows.push(...page);
        // The browser may keep a blob on disk.
        else lines.push(new Blob(page.map(lineOf)));
        count += page.length;
        setRead(count);
      }
    }
    if (count < before && count < (await countPoints(name, filter, signal))) throw new Error(t.data.exportIncomplete);
    download(`${name}.${format === "csv" ? "csv" : "jsonl"}`, new Blob(format === "csv" ? [csvOf(rows)] : lines));
  };
  return (
    <FormDialog title={t.data.export} action={t.data.download} submit={submit} close={close}>
      <Select label={t.data.format} value={format} onChange={setFormat} options={optionsOf(t.data.formats)} />
      <p class="muted" role="status">
        {read ? t.data.read(points(read)) : t.data.exportHint}
      </p>
    </FormDialog>
  );
}
