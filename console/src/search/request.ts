// From a question and stages to the protocol's query.

import { call } from "../api/client";
import { parseId } from "../api/points";
import type { Filter, Hit, Plan, Point, QueryRequest, Schemas } from "../api/types";
import { type Collection, proseField } from "../collection/describe";
import { parse } from "../lib/json";
import { t } from "../texts";
import { formulaQuery } from "./formula";
import { allStages, PASSAGE, type Question, type Stage } from "./stages";

/** All that a query is made of, but for its stages. */
export interface Asked {
  collection: Collection;
  question: Question;
  filter?: Filter;
  /** Stands for a text where a vector has no model: the point that has this text. */
  example?: Point;
}

export interface Answer {
  stage: Stage;
  request: QueryRequest;
  hits: Hit[];
  /** The field that the highlights of the hits are from. */
  highlighted?: string;
  seconds: number;
  plan?: Plan;
  warning?: string;
}

export function modelOf({ vectors }: Collection, stage: Stage & { kind: "nearest" }): string | undefined {
  return vectors.find((vector) => vector.name === stage.using)?.model ?? stage.model;
}

export const needsExample = (collection: Collection, root: Stage): boolean =>
  allStages(root).some((stage) => stage.kind === "nearest" && !modelOf(collection, stage));

async function findExample({ name, fields }: Collection, text: string, signal: AbortSignal): Promise<Point> {
  const keywords = fields.filter((field) => field.type === "keyword");
  const indexed = keywords.filter((field) => field.index);
  // Those with an index first: they answer at once.
  for (const group of [indexed, keywords.filter((field) => !field.index)].filter((one) => one.length)) {
    const should = group.map(({ path }) => ({ key: path, match: { any: [text, text.toLowerCase()] } }));
    const options = { path: { collection_name: name }, body: { filter: { should }, limit: 1 }, signal };
    const [found] = (await call("post", "/collections/{collection_name}/points/scroll", options)).result.points;
    if (found) return found;
  }
  throw new Error(t.search.noExample(text));
}

export async function ask(given: Asked, settings: Stage[], signal: AbortSignal): Promise<Asked> {
  const { collection, question } = given;
  if (question.kind !== "text" || !settings.some((root) => needsExample(collection, root))) return given;
  return { ...given, example: await findExample(collection, question.value, signal) };
}

/** As JSON, or as numpy and spreadsheets show it. */
function parseVector(text: string): Schemas["VectorInput"] {
  const numbers = text
    .split(/[\s,;[\]()]+/)
    .filter(Boolean)
    .map(Number);
  try {
    if (/^(\{|\[\s*\[)/.test(text)) return parse(text) as Schemas["VectorInput"];
    if (numbers.every(Number.isFinite)) return numbers;
  } catch {
    // Said below, in better words.
  }
  throw new Error(t.search.noVector);
}

function nearestTo(
  { collection, question, example }: Asked,
  stage: Stage & { kind: "nearest" },
): Schemas["VectorInput"] {
  if (question.kind === "point") return parseId(question.value);
  if (question.kind === "vector") return parseVector(question.value);
  const model = modelOf(collection, stage);
  return model ? { text: question.value, model } : (example as Point).id;
}

function rankingOf(asked: Asked, stage: Stage): QueryRequest {
  const text = asked.question.value;
  switch (stage.kind) {
    case "nearest": {
      const params = stage.isExact ? { exact: true } : stage.ef ? { hnsw_ef: stage.ef } : undefined;
      return { query: { nearest: nearestTo(asked, stage) }, using: stage.using || undefined, params };
    }
    case "words":
      return { query: { text }, using: stage.field };
    case "fusion":
      return { query: stage.method === "rrf" ? { rrf: { k: stage.k } } : { fusion: "dbsf" } };
    case "formula":
      return { query: formulaQuery(stage.formula) };
    case "rerank": {
      const options = { field: stage.field === PASSAGE ? PASSAGE.split(", ") : stage.field };
      return { query: { text, model: stage.model, options } as Schemas["Document"] };
    }
  }
}

export function requestOf(asked: Asked, root: Stage): QueryRequest {
  const level = (stage: Stage): QueryRequest => ({
    prefetch: stage.inputs.length ? stage.inputs.map(level) : undefined,
    ...rankingOf(asked, stage),
    limit: stage.limit,
  });
  return { ...level(root), filter: asked.filter };
}

/** A text search highlights the main text, unless it searches only the text indexes of other fields. */
function highlightOf({ collection, question }: Asked, root: Stage): { field: string; text: string } | undefined {
  const prose = proseField(collection);
  const sources = allStages(root).filter((stage) => !stage.inputs.length);
  const searched = sources.map((stage) => (stage.kind === "words" ? stage.field : prose));
  const field = searched.includes(prose) ? prose : searched[0];
  return question.kind === "text" && field ? { field, text: question.value } : undefined;
}

export async function answer(asked: Asked, stage: Stage, signal: AbortSignal, explain?: true): Promise<Answer> {
  const request = { ...requestOf(asked, stage), with_payload: true };
  // It stays out of the request that users copy, because the official clients do not know it.
  const highlight = explain ? undefined : highlightOf(asked, stage);
  const body = { ...request, highlight };
  const options = { path: { collection_name: asked.collection.name }, query: { explain }, body, signal };
  const { result, time, plan, warning } = await call("post", "/collections/{collection_name}/points/query", options);
  return { stage, request, hits: result.points, highlighted: highlight?.field, seconds: time, plan, warning };
}
