// From rows to points: what each column becomes, and the writing of them.

import { sha256 } from "@noble/hashes/sha2.js";
import { bytesToHex, utf8ToBytes } from "@noble/hashes/utils.js";
import { ApiError, call } from "../api/client";
import { keyOf, parseId } from "../api/points";
import type { Schemas } from "../api/types";
import type { Collection } from "../collection/describe";
import { isObject, stringify } from "../lib/json";
import type { Report } from "../lib/load";
import { t } from "../texts";
import type { Rejected, Row, TableOfFile } from "./read-table";

/** Columns by name; `""` is none. A vector is made of numbers, or by its model of a text. */
export interface Mapping {
  id: string;
  vectors: Record<string, string>;
  payload: string[];
}

/** Few enough for a model to embed them within the time of a request. */
const [BATCH_OF_TEXTS, BATCH] = [32, 256];

export function guessMapping({ vectors }: Collection, { columns, rows }: TableOfFile): Mapping {
  const first = (column: string) => rows.find((row) => row.cells[column] != null)?.cells[column];
  const length = (column: string) => (typeof first(column) === "string" ? String(first(column)).length : 0);
  const texts = columns.filter(length).sort((one, other) => length(other) - length(one));
  const id = ["point_id", "id", "_id", "ID", "Id"].find((name) => columns.includes(name)) ?? "";
  const sources = vectors.map(({ name, size, model }) => {
    const numbers =
      columns.find((column) => column === `vector.${name}`) ??
      columns.find((column) => size && (first(column) as unknown[] | undefined)?.length === size && !length(column));
    const text =
      model && (texts.find((column) => column === name) ?? texts.find((column) => column === "text") ?? texts[0]);
    return [name, numbers ?? text ?? ""] as const;
  });
  const isVector = (column: string) => sources.some(([, source]) => source === column) && !length(column);
  return {
    id,
    vectors: Object.fromEntries(sources),
    payload: columns.filter((column) => column !== id && !isVector(column)),
  };
}

/** A UUID of the content, so that a second import doubles nothing. */
function idOfContent(cells: Row["cells"]): string {
  return bytesToHex(sha256(utf8ToBytes(stringify(cells)))).replace(
    /^(.{8})(.{4})(.{4})(.{4})(.{12}).*/,
    "$1-$2-$3-$4-$5",
  );
}

function pointOf({ cells }: Row, mapping: Mapping): Schemas["Point"] {
  const given = cells[mapping.id];
  if (mapping.id && (given == null || given === "" || isObject(given))) throw new Error(t.data.noId(mapping.id));
  const id = !mapping.id ? idOfContent(cells) : typeof given === "string" ? given : parseId(String(given));
  const present = ([, column]: [string, string]) => column && cells[column] != null && cells[column] !== "";
  const sources = Object.entries(mapping.vectors);
  const vectors = sources.filter(present).map(([name, column]) => [name, cells[column]]);
  if (!vectors.length && sources.some(([, column]) => column)) throw new Error(t.data.noVector);
  const payload = mapping.payload
    .filter((column) => cells[column] !== undefined)
    .map((column) => [column, cells[column]]);
  return { id, vector: Object.fromEntries(vectors), payload: Object.fromEntries(payload) };
}

/** Adds the stored vectors that the points lack, which an upsert would otherwise erase. */
async function withStoredVectors({ name, vectors }: Collection, points: Schemas["Point"][], signal: AbortSignal) {
  const ids = points.filter(({ vector }) => Object.keys(vector).length < vectors.length).map(({ id }) => id);
  if (!ids.length) return points;
  const options = { path: { collection_name: name }, body: { ids, with_payload: false, with_vector: true }, signal };
  const { result } = await call("post", "/collections/{collection_name}/points", options);
  const stored = new Map(result.map(({ id, vector }) => [keyOf(id), Array.isArray(vector) ? { "": vector } : vector]));
  return points.map((point) => ({ ...point, vector: Object.assign({}, stored.get(keyOf(point.id)), point.vector) }));
}

export interface Imported {
  written: number;
  rejected: Rejected[];
}

export async function importRows(
  collection: Collection,
  table: TableOfFile,
  mapping: Mapping,
  signal: AbortSignal,
  report: Report,
): Promise<Imported> {
  const imported: Imported = { written: 0, rejected: [...table.rejected] };
  const seen = new Map<string, number>();
  type Numbered = { number: number; point: Schemas["Point"] };
  const convert = (row: Row): Numbered[] => {
    try {
      const point = pointOf(row, mapping);
      const earlier = seen.get(stringify(point.id));
      if (earlier) throw new Error(t.data.doubled(earlier));
      seen.set(stringify(point.id), row.number);
      return [{ number: row.number, point }];
    } catch (error) {
      imported.rejected.push({ number: row.number, reason: (error as Error).message });
      return [];
    }
  };
  const write = async (batch: Numbered[]): Promise<void> => {
    const [first] = batch;
    if (!first) return;
    try {
      const given = batch.map((one) => one.point);
      const body = { points: await withStoredVectors(collection, given, signal) };
      await call("put", "/collections/{collection_name}/points", {
        path: { collection_name: collection.name },
        query: { wait: true },
        body,
        signal,
      });
      imported.written += batch.length;
    } catch (error) {
      if (!(error instanceof ApiError && [400, 422].includes(error.status))) throw error;
      if (batch.length === 1) return void imported.rejected.push({ number: first.number, reason: error.message });
      // The server refuses a batch as a whole: halves find the rows that are to blame.
      await write(batch.slice(0, batch.length >> 1));
      await write(batch.slice(batch.length >> 1));
    }
  };
  const hasTexts = Object.values(mapping.vectors).some((column) => typeof table.rows[0]?.cells[column] === "string");
  const size = hasTexts ? BATCH_OF_TEXTS : BATCH;
  for (let from = 0; from < table.rows.length; from += size) {
    report(from / table.rows.length);
    await write(table.rows.slice(from, from + size).flatMap(convert));
    // Then it is not the rows that are wrong.
    if (!imported.written && from + size < table.rows.length)
      throw new Error(t.data.allRefused(imported.rejected.at(-1)?.reason));
  }
  imported.rejected.sort((one, other) => one.number - other.number);
  return imported;
}
