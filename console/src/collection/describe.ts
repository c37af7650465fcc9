// What a collection has to search and filter by: from its settings, and from a sample of its points.

import { call } from "../api/client";
import { denseOf } from "../api/points";
import type { Payload, Point, Schemas } from "../api/types";
import { isObject } from "../lib/json";
import { t } from "../texts";

export type FieldType = Schemas["FieldType"];

export interface Field {
  path: string;
  type: FieldType;
  index?: Schemas["PayloadIndexInfo"];
  /** Its values in the sample. */
  seen: unknown[];
}

export interface Vector {
  name: string;
  /** Absent for sparse vectors. */
  size?: number;
  distance?: Schemas["Distance"];
  isMulti?: boolean;
  /** What makes it of a text. */
  model?: string;
}

export interface Collection {
  name: string;
  /** A tenant may not know it. */
  info?: Schemas["CollectionInfo"];
  vectors: Vector[];
  fields: Field[];
  sample: Point[];
  /** Set if no sample was read, because that would have woken these shards. */
  leftCold?: Schemas["ColdShards"];
  reload: () => void;
}

export const BM25 = "qdrant/bm25";
const SAMPLE = 100;
/** Longer strings are taken for prose. */
const KEYWORD_LENGTH_MAX = 60;

export const vectorLabel = (name: string): string => name || t.collection.unnamed;
export const denseVectors = ({ vectors }: Collection): Vector[] => vectors.filter((one) => one.size && !one.isMulti);

/** The field with the main text of the points: `text`, or else the one with the most prose. */
export function proseField({ fields }: Collection): string | undefined {
  const isProse = (value: unknown) => typeof value === "string" && !/^(data|https?):/.test(value);
  const length = ({ seen }: Field) => seen.filter(isProse).join("").length;
  const prose = fields.filter(({ type }) => type === "text").sort((one, other) => length(other) - length(one));
  return (fields.find(({ path }) => path === "text") ?? prose[0])?.path;
}

const isPlace = (value: unknown) => isObject(value) && "lat" in value && "lon" in value;

/** The values of a payload by their paths, as filters spell them. */
export function valuesOf(payload: Payload | null | undefined): [path: string, value: unknown][] {
  const members = (object: Payload, prefix: string) =>
    Object.entries(object).flatMap(([key, value]) =>
      walk(prefix + (/^[\p{L}\p{N}_-]+$/u.test(key) ? key : `"${key}"`), value),
    );
  const walk = (path: string, value: unknown): [string, unknown][] => {
    if (Array.isArray(value))
      return value.flatMap((one) => walk(isObject(one) && !isPlace(one) ? `${path}[]` : path, one));
    if (isObject(value) && !isPlace(value)) return members(value, `${path}.`);
    return value === null ? [] : [[path, value]];
  };
  return members(payload ?? {}, "");
}

export function typeOf(values: unknown[]): FieldType {
  const all = (test: (value: unknown) => boolean) => values.length > 0 && values.every(test);
  if (all((value) => typeof value === "boolean")) return "bool";
  if (all((value) => Number.isInteger(value) || typeof value === "bigint")) return "integer";
  if (all((value) => typeof value === "number")) return "float";
  if (all(isPlace)) return "geo";
  if (all((value) => /^\d{4}-\d\d-\d\d([T ]\d\d:|$)/.test(String(value)))) return "datetime";
  return values.some((value) => String(value).length > KEYWORD_LENGTH_MAX) ? "text" : "keyword";
}

function fieldsOf(sample: Point[], indexes: Record<string, Schemas["PayloadIndexInfo"]>): Field[] {
  const values = Map.groupBy(
    sample.flatMap((point) => valuesOf(point.payload)),
    ([path]) => path,
  );
  return [...new Set([...Object.keys(indexes), ...values.keys()])].sort().map((path) => {
    const seen = values.get(path)?.map(([, value]) => value) ?? [];
    const index = Object.hasOwn(indexes, path) ? indexes[path] : undefined;
    return { path, seen, index, type: index?.data_type ?? typeOf(seen) };
  });
}

export function vectorsOf({ config: { params, metadata } }: Schemas["CollectionInfo"]): Vector[] {
  const dense = (typeof params.vectors.size === "number" ? { "": params.vectors } : params.vectors) as Record<
    string,
    Schemas["VectorParams"]
  >;
  const models = isObject(metadata?.inference_models) ? metadata.inference_models : {};
  const vectors: Vector[] = [
    ...Object.entries(dense).map(([name, one]) => ({
      name,
      size: one.size,
      distance: one.distance,
      isMulti: !!one.multivector_config,
    })),
    ...Object.keys(params.sparse_vectors ?? {}).map((name) => ({ name })),
  ];
  return vectors.map((one) => ({
    ...one,
    model: typeof models[one.name] === "string" ? String(models[one.name]) : undefined,
  }));
}

function vectorsSeenIn(point: Point | undefined): Vector[] {
  if (!point?.vector) return [];
  const names = Array.isArray(point.vector) ? [""] : Object.keys(point.vector);
  return names.map((name) => ({ name, size: denseOf(point, name)?.length }));
}

/** Reading the sample wakes all cold shards, so a collection that is known to have some is sampled only with `mayWake`. */
export async function describe(
  name: string,
  mayKnowSettings: boolean,
  signal: AbortSignal,
  mayWake = false,
): Promise<Omit<Collection, "reload">> {
  const path = { collection_name: name };
  const scroll = async (limit: number) => {
    const body = { limit, with_payload: true, with_vector: !mayKnowSettings };
    return (await call("post", "/collections/{collection_name}/points/scroll", { path, body, signal })).result.points;
  };
  const info = mayKnowSettings
    ? (await call("get", "/collections/{collection_name}", { path, signal })).result
    : undefined;
  const leftCold = mayWake ? undefined : info?.cold;
  const limit = Math.min(SAMPLE, info?.config.strict_mode_config?.max_query_limit ?? SAMPLE);
  const sample = leftCold ? [] : await scroll(limit);
  const vectors = info ? vectorsOf(info) : vectorsSeenIn(sample[0]);
  return { name, info, sample, leftCold, vectors, fields: fieldsOf(sample, info?.payload_schema ?? {}) };
}
