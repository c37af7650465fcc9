// Recall, measured by asking the same questions exactly and approximately.

import { call } from "../api/client";
import { denseOf, keyOf, queryAll } from "../api/points";
import type { Hit, Schemas } from "../api/types";
import type { Collection, Vector } from "../collection/describe";
import { sum } from "../lib/format";
import { type Report, sleep } from "../lib/load";
import { t } from "../texts";

export const QUESTIONS = 50;
const NEIGHBOURS = 10;
const EFS = [10, 20, 40, 80, 160, 320];
/** Each is timed so often, and the fastest counts: a server does other work, too. */
const ROUNDS = 3;

export interface Measured {
  recall: number;
  /** Of one search, in the server. */
  seconds: number;
}

async function randomVectors(name: string, using: string, limit: number, signal: AbortSignal): Promise<number[][]> {
  const request = {
    query: { sample: "random" as const },
    filter: { must: { has_vector: using } },
    limit,
    with_vector: [using],
  };
  const [points = []] = (await queryAll(name, [request], signal)).lists;
  if (points.length <= 2 * NEIGHBOURS) throw new Error(t.quality.tooFew);
  return points.map((point) => denseOf(point, using) ?? []);
}

/**
 * Vectors that lie among the stored ones, and are none of them: each is a random point, moved as far as another one is from its
 * tenth neighbour. Stored vectors would flatter the graph, which links them to their neighbours: docs/internals/console.md.
 */
async function madeUpQuestions(name: string, using: string, signal: AbortSignal): Promise<number[][]> {
  const points = await randomVectors(name, using, QUESTIONS, signal);
  const { lists } = await queryAll(
    name,
    points.map((query) => ({ query, using, offset: NEIGHBOURS, limit: 1, with_vector: [using] })),
    signal,
  );
  return points.map((point, at) => {
    const other = (at + 1) % points.length;
    const from = points[other] as number[];
    const to = denseOf(lists[other]?.[0] ?? {}, using) ?? from;
    return point.map((value, axis) => value + (to[axis] as number) - (from[axis] as number));
  });
}

/** Of points that are as near as the last true neighbour, any will do. */
function recallOf(found: Hit[][], truth: Hit[][]): number {
  const right = truth.map((exact, at) => {
    const ids = new Set(exact.map((hit) => keyOf(hit.id)));
    return found[at]?.filter((hit) => ids.has(keyOf(hit.id)) || hit.score === exact.at(-1)?.score).length ?? 0;
  });
  return sum(right) / sum(truth.map((exact) => exact.length));
}

/** Searches exactly, and returns what measures other ways against that. */
async function judge(name: string, using: string, questions: number[][], signal: AbortSignal) {
  const search = (params: Schemas["SearchParams"]) =>
    queryAll(
      name,
      questions.map((query) => ({ query, using, params, limit: NEIGHBOURS })),
      signal,
    );
  const truth = await search({ exact: true });
  const measure = async (params: Schemas["SearchParams"]): Promise<Measured> => {
    let best = await search(params);
    for (let round = 1; round < ROUNDS; round++)
      best = { ...best, seconds: Math.min(best.seconds, (await search(params)).seconds) };
    return { recall: recallOf(best.lists, truth.lists), seconds: best.seconds / questions.length };
  };
  return { measure, exact: { recall: 1, seconds: truth.seconds / questions.length } };
}

export interface Sweep {
  rows: (Measured & { ef: number })[];
  exact: Measured;
  /** The server scans so few vectors, whatever `ef` is. */
  isScanned: boolean;
}

export async function sweepEf(
  { name, info }: Collection,
  vector: Vector,
  signal: AbortSignal,
  report: Report,
): Promise<Sweep> {
  const questions = await madeUpQuestions(name, vector.name, signal);
  const { measure, exact } = await judge(name, vector.name, questions, signal);
  const rows = [];
  for (const ef of EFS.filter((one) => one <= (info?.config.strict_mode_config?.search_max_hnsw_ef ?? Infinity))) {
    report((rows.length + 1) / (EFS.length + 1));
    rows.push({ ef, ...(await measure({ hnsw_ef: ef })) });
  }
  const options = {
    path: { collection_name: name },
    query: { explain: true },
    body: { query: questions[0], using: vector.name, params: { hnsw_ef: EFS[0] } },
    signal,
  };
  const { plan } = await call("post", "/collections/{collection_name}/points/query", options);
  const steps = plan?.stages.flatMap((stage) => stage.shards).flatMap((shard) => shard.steps ?? []) ?? [];
  return { rows, exact, isScanned: !steps.some((step) => step.strategy.endsWith("walk")) };
}

export const QUANTIZATIONS: { bits: number; config: Schemas["QuantizationConfig"] }[] = [
  { bits: 8, config: { scalar: { type: "int8" } } },
  { bits: 4, config: { turbo: { bits: "bits4" } } },
  { bits: 1, config: { binary: {} } },
];

export type Trial = Measured & (typeof QUANTIZATIONS)[number] & { bytesPerPoint: number };

const [SAMPLE_POINTS_MAX, SAMPLE_NUMBERS_MAX, NUMBERS_PER_WRITE] = [5000, 2_000_000, 250_000];

export const sampleSize = ({ size = 1 }: Vector): number =>
  Math.min(SAMPLE_POINTS_MAX, Math.ceil(SAMPLE_NUMBERS_MAX / size));

/** In a collection of its own, which is deleted afterwards, also if the tab is closed. */
async function tryOne(
  sample: number[][],
  { size = 0, distance = "Cosine" }: Vector,
  settings: Schemas["CreateCollection"],
  signal: AbortSignal,
) {
  const path = { collection_name: `quantization-trial-${Date.now().toString(36)}` };
  const remove = () => call("delete", "/collections/{collection_name}", { path, keepalive: true });
  await call("put", "/collections/{collection_name}", { path, body: { ...settings, vectors: { size, distance } } });
  addEventListener("pagehide", remove);
  try {
    // Those that are asked for are not stored.
    const questions = sample.slice(0, Math.min(QUESTIONS, sample.length >> 1));
    const points = sample.slice(questions.length).map((vector, id) => ({ id, vector }));
    const batch = Math.ceil(NUMBERS_PER_WRITE / size);
    for (let from = 0; from < points.length; from += batch) {
      await call("put", "/collections/{collection_name}/points", {
        path,
        query: { wait: true },
        body: { points: points.slice(from, from + batch) },
        signal,
      });
    }
    while ((await call("get", "/collections/{collection_name}", { path, signal })).result.status === "yellow")
      await sleep(200);
    const { measure } = await judge(path.collection_name, "", questions, signal);
    const { total_bytes } = (await call("get", "/collections/{collection_name}/memory", { path, signal })).result;
    return { ...(await measure({})), bytesPerPoint: total_bytes / points.length };
  } finally {
    removeEventListener("pagehide", remove);
    await remove();
  }
}

export async function tryQuantizations(
  { name, info }: Collection,
  vector: Vector,
  signal: AbortSignal,
  report: Report,
): Promise<Trial[]> {
  const sample = await randomVectors(name, vector.name, sampleSize(vector), signal);
  // So few would be scanned, without their codes.
  const hnsw_config = { ...info?.config.hnsw_config, full_scan_threshold: 10 };
  const trials = [];
  for (const one of QUANTIZATIONS) {
    report((trials.length + 0.5) / (QUANTIZATIONS.length + 0.5));
    trials.push({
      ...one,
      ...(await tryOne(sample, vector, { hnsw_config, quantization_config: one.config }, signal)),
    });
  }
  return trials;
}
