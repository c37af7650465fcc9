// Why a point has its score. Every figure is the server's answer to a part of the query; only fusion is computed here.

import { countPoints, keyOf, queryAll } from "../api/points";
import type { Filter, Hit, PointId } from "../api/types";
import { BM25 } from "../collection/describe";
import { filterOf, type Rule } from "../collection/filter";
import { score, sum } from "../lib/format";
import { t } from "../texts";
import { termsOf } from "./formula";
import { type Asked, modelOf, requestOf } from "./request";
import { allStages, type Stage, titleOf } from "./stages";

export interface Term {
  what: string;
  value: number;
}

export interface Standing {
  stage: Stage;
  /** From 1; 0 if the stage did not find the point. */
  rank: number;
  found: number;
  score?: number;
  /** They add up to the score. */
  terms: Term[];
}

export interface Reasons {
  standings: Standing[];
  conditions: { rule: Rule; isMet: boolean }[];
}

/** A question of more words is not taken apart. */
const WORDS_MAX = 24;

const rankIn = (hits: Hit[], id: PointId): number => hits.findIndex((hit) => keyOf(hit.id) === keyOf(id)) + 1;

/** What a list adds to the point at this rank: docs/protocol.md#hybrid-search-and-fusion. */
function fused(stage: Stage & { kind: "fusion" }, hits: Hit[], rank: number): Term {
  if (stage.method === "rrf") return { what: `1 / (${rank} + ${stage.k} − 1)`, value: 1 / (rank + stage.k - 1) };
  const scores = hits.map((hit) => hit.score);
  const mean = sum(scores) / scores.length;
  const deviation = Math.sqrt(sum(scores.map((one) => (one - mean) ** 2)) / (scores.length - 1));
  if (scores.every((one) => one === scores[0])) return { what: t.search.allEqual, value: 0.5 };
  const [own, low, width] = [scores[rank - 1] as number, mean - 3 * deviation, 6 * deviation];
  return { what: `(${score(own)} − ${score(low)}) / ${score(width)}`, value: (own - low) / width };
}

async function termsIn(
  asked: Asked,
  stage: Stage,
  id: PointId,
  lists: Map<Stage, Hit[]>,
  signal: AbortSignal,
): Promise<Term[]> {
  const { collection, question } = asked;
  const scores = async (parts: string[], request: (part: string) => ReturnType<typeof requestOf>) => {
    const answers = await queryAll(collection.name, parts.map(request), signal);
    return answers.lists.map((hits, at) => ({
      what: parts[at] as string,
      value: hits[rankIn(hits, id) - 1]?.score ?? 0,
    }));
  };
  if (stage.kind === "fusion") {
    return stage.inputs.flatMap((input) => {
      const hits = lists.get(input) ?? [];
      const term = rankIn(hits, id) ? [fused(stage, hits, rankIn(hits, id))] : [];
      return term.map(({ what, value }) => ({ what: `${titleOf(input)}, ${what}`, value }));
    });
  }
  if (stage.kind === "formula") {
    const limit = sum(stage.inputs.map((input) => input.limit));
    return scores(termsOf(stage.formula), (formula) => requestOf(asked, { ...stage, formula, limit }));
  }
  const isByWords =
    stage.kind === "words" || (stage.kind === "nearest" && modelOf(collection, stage)?.toLowerCase() === BM25);
  const words = [...new Set(question.value.toLowerCase().match(/[\p{L}\p{M}\p{N}]+/gu))];
  if (!isByWords || question.kind !== "text" || words.length > WORDS_MAX) return [];
  const alone = (value: string) => ({
    ...asked,
    question: { ...question, value },
    filter: { must: [{ has_id: [id] }] },
  });
  return (await scores(words, (word) => requestOf(alone(word), { ...stage, inputs: [] }))).filter((term) => term.value);
}

export async function findReasons(
  asked: Asked,
  root: Stage,
  rules: Rule[],
  id: PointId,
  signal: AbortSignal,
): Promise<Reasons> {
  const { name } = asked.collection;
  const stages = allStages(root);
  // The point that is searched by is no answer on any level, also of those that do not name it.
  const except = asked.example && { must: asked.filter, must_not: { has_id: [asked.example.id] } };
  const part = { ...asked, filter: except ?? asked.filter };
  const answers = await queryAll(
    name,
    stages.map((stage) => requestOf(part, stage)),
    signal,
  );
  const lists = new Map(stages.map((stage, at) => [stage, answers.lists[at] ?? []]));
  const standing = async ([stage, hits]: [Stage, Hit[]]): Promise<Standing> => {
    const rank = rankIn(hits, id);
    const own = hits[rank - 1]?.score;
    const terms = own === undefined ? [] : await termsIn(part, stage, id, lists, signal);
    // Words with one stem count once: what does not add up explains nothing.
    const addsUp =
      Math.abs(sum(terms.map((term) => term.value)) - (own ?? 0)) <=
      1e-4 * sum(terms.map((term) => Math.abs(term.value)));
    return { stage, rank, found: hits.length, score: own, terms: addsUp ? terms : [] };
  };
  const condition = async (rule: Rule) => {
    const filter = { must: [{ has_id: [id] }, filterOf([rule]) as Filter] };
    return { rule, isMet: (await countPoints(name, filter, signal)) > 0 };
  };
  const [standings, conditions] = await Promise.all([
    Promise.all([...lists].map(standing)),
    Promise.all(rules.map(condition)),
  ]);
  return { standings, conditions };
}
