// A search as a tree of stages, each of which ranks what those below it have found.

import type { Model } from "../api/types";
import { type Collection, denseVectors, proseField, vectorLabel } from "../collection/describe";
import { t } from "../texts";

export interface Question {
  kind: "text" | "point" | "vector";
  value: string;
}

export type Ranking =
  | { kind: "nearest"; using: string; model?: string; ef?: number; isExact?: boolean }
  | { kind: "words"; field: string }
  | { kind: "fusion"; method: "rrf" | "dbsf"; k: number }
  | { kind: "formula"; formula: string }
  | { kind: "rerank"; model: string; field: string };

export type Stage = Ranking & { limit: number; inputs: Stage[] };

/** The way to a stage from the last one: the index of an input on each level. */
export type Place = number[];

const RESULTS = 10;
const CANDIDATES = 50;
/** As the server fuses the vectors of one text. */
const FUSION: Ranking = { kind: "fusion", method: "rrf", k: 10 };

/** The fields that `quiver import` embeds, as one choice for a reranker. */
export const PASSAGE = "title, heading, text";
export const hasPassages = (collection: Collection): boolean =>
  collection.vectors.some((one) => one.model) && proseField(collection) === "text";

/** Fields whose index ranks by BM25. */
export function scoredFields({ fields }: Collection): string[] {
  return fields
    .filter(({ index }) => index?.params && "scoring" in index.params && index.params.scoring)
    .map((one) => one.path);
}

/** The ways to find points by such a question, which need no other stage. */
function sources(collection: Collection, kind: Question["kind"]): Ranking[] {
  const nearest = (using: string): Ranking => ({ kind: "nearest", using });
  const byText = [
    ...collection.vectors.filter((one) => one.model).map((one) => nearest(one.name)),
    ...scoredFields(collection).map((field): Ranking => ({ kind: "words", field })),
  ];
  if (kind === "text" && byText.length) return byText;
  return [nearest((denseVectors(collection)[0] ?? collection.vectors[0])?.name ?? "")];
}

export function defaultStage(collection: Collection, kind: Question["kind"]): Stage {
  const inputs = sources(collection, kind).map((ranking): Stage => ({ ...ranking, limit: CANDIDATES, inputs: [] }));
  return inputs.length === 1 ? { ...(inputs[0] as Stage), limit: RESULTS } : { ...FUSION, limit: RESULTS, inputs };
}

/** What may follow a stage, or what it may become. */
export function followers(collection: Collection, models: Model[], kind: Question["kind"]): Ranking[] {
  const reranker = models.find((model) => model.kind === "reranker");
  const prose = hasPassages(collection) ? PASSAGE : (proseField(collection) ?? "text");
  const number = collection.fields.findLast(
    ({ type, path }) => (type === "float" || type === "integer") && /^\w+$/.test(path),
  );
  return [
    FUSION,
    { kind: "formula", formula: number ? `score + 0.01 * ${number.path}` : "score" },
    ...(reranker && kind === "text" ? [{ kind: "rerank" as const, model: reranker.name, field: prose }] : []),
    sources(collection, kind)[0] as Ranking,
  ];
}

export function followedBy(stage: Stage, ranking: Ranking): Stage {
  const candidates = ranking.kind === "rerank" ? 2 * RESULTS : CANDIDATES;
  return { ...ranking, limit: stage.limit, inputs: [{ ...stage, limit: Math.max(stage.limit, candidates) }] };
}

/** With a search of a vector that none of its inputs has yet, if there is one. */
export function withInput(stage: Stage, collection: Collection, kind: Question["kind"]): Stage {
  const usable =
    kind === "text"
      ? sources(collection, kind)
      : collection.vectors.map(({ name }): Ranking => ({ kind: "nearest", using: name }));
  const ranking = usable.find((one) => !stage.inputs.some((input) => titleOf(input) === titleOf(one))) ?? usable[0];
  return { ...stage, inputs: [...stage.inputs, { ...(ranking as Ranking), limit: CANDIDATES, inputs: [] }] };
}

/** The tree with other stages, or none, in one place. What is left without the inputs that it needs goes, too. */
export function replaced(root: Stage, [first, ...rest]: Place, by: Stage[]): Stage[] {
  if (first === undefined) return by;
  const inputs = root.inputs.flatMap((input, at) => (at === first ? replaced(input, rest, by) : [input]));
  return inputs.length || root.kind === "nearest" || root.kind === "words" ? [{ ...root, inputs }] : [];
}

/** In the order in which they are run. */
export const allStages = (root: Stage): Stage[] => [...root.inputs.flatMap(allStages), root];

export function titleOf(ranking: Ranking): string {
  const kind = t.search.kinds[ranking.kind];
  if (ranking.kind === "nearest") return ranking.using ? `${kind}: ${vectorLabel(ranking.using)}` : kind;
  if (ranking.kind === "fusion") return `${kind}: ${ranking.method.toUpperCase()}`;
  return ranking.kind === "formula" ? kind : `${kind}: ${ranking.field}`;
}
