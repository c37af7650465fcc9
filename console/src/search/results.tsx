// The hits of one setting, and how they differ from those of another.

import { useState } from "preact/hooks";
import { keyOf, spellId } from "../api/points";
import { useSession } from "../api/rights";
import type { Hit } from "../api/types";
import { Card } from "../collection/card";
import { count, duration, score } from "../lib/format";
import { href } from "../lib/route";
import { t } from "../texts";
import { type Closable, Dialog, Opener } from "../ui/dialog";
import { Choice, named } from "../ui/inputs";
import { Empty } from "../ui/status";
import { Code } from "../ui/text";
import type { Answer, Asked } from "./request";
import { SNIPPETS } from "./snippets";
import { findSimilar } from "./state";
import { WhyDialog } from "./why";

/** Cards that are added at a time: a limit may be 10,000. */
const CARDS = 50;

interface ResultsProps {
  asked: Asked;
  answer: Answer;
  /** Which setting this is, from 0. */
  setting: number;
  other?: Answer;
}

function CopyDialog({ asked, answer, close }: Pick<ResultsProps, "asked" | "answer"> & Closable) {
  const { access } = useSession();
  const [language, setLanguage] = useState("curl");
  const target = { origin: location.origin, collection: asked.collection.name, needsKey: access.needs_key };
  return (
    <Dialog title={t.search.copyAs} close={close}>
      <Choice
        label={t.search.language}
        value={language}
        onChange={setLanguage}
        options={named(Object.keys(SNIPPETS))}
      />
      <Code label={language} text={SNIPPETS[language as keyof typeof SNIPPETS](target, answer.request)} />
    </Dialog>
  );
}

/** `by`: how many ranks higher it is in the second setting; undefined if only one has it. */
function Moved({ by, setting }: { by?: number; setting: number }) {
  if (by === undefined) return <span class="badge yellow">{setting ? t.search.onlyB : t.search.onlyA}</span>;
  if (!by || !setting) return null;
  return <span class={`badge ${by > 0 ? "green" : "red"}`}>{by > 0 ? t.search.up(by) : t.search.down(-by)}</span>;
}

export function Results({ asked, answer, setting, other }: ResultsProps) {
  const [shown, setShown] = useState(CARDS);
  const [explained, setExplained] = useState<Hit>();
  const { name } = asked.collection;
  const { hits, seconds, warning } = answer;
  const otherRanks = new Map(other?.hits.map((hit, at) => [keyOf(hit.id), at]));
  const moved = (hit: Hit, at: number) => {
    const rank = otherRanks.get(keyOf(hit.id));
    return other && <Moved by={rank === undefined ? undefined : rank - at} setting={setting} />;
  };
  const summary = [
    t.search.summary(count(hits.length), duration(seconds)),
    asked.example && t.search.nearTo(spellId(asked.example.id)),
    other && t.search.shared(count(hits.filter((hit) => otherRanks.has(keyOf(hit.id))).length)),
  ];
  return (
    <>
      <div class="row">
        <span class="muted" role="status">
          {summary.filter(Boolean).join(" · ")}
        </span>
        <span class="row last">
          <a class="button small" href={href({ page: "explain", collection: name, tab: setting ? "b" : undefined })}>
            {t.search.showPlan}
          </a>
          <Opener label={t.search.copyAs} class="small">
            {(close) => <CopyDialog asked={asked} answer={answer} close={close} />}
          </Opener>
        </span>
      </div>
      {warning && <p class="note">{warning}</p>}
      {!hits.length && (
        <Empty title={t.search.nothing} hint={asked.filter ? t.search.nothingByFilter : t.search.nothingHint} />
      )}
      {hits.slice(0, shown).map((hit, at) => (
        <Card
          key={keyOf(hit.id)}
          point={hit}
          highlighted={answer.highlighted}
          rank={<span class="rank">{at + 1}</span>}
          aside={
            <>
              {moved(hit, at)}
              <span class="score">{t.search.scoreOf(score(hit.score))}</span>
            </>
          }
        >
          <button type="button" class="small" aria-haspopup="dialog" onClick={() => setExplained(hit)}>
            {t.search.why}
          </button>
          <button type="button" class="small" onClick={() => findSimilar(name, hit.id)}>
            {t.search.similar}
          </button>
        </Card>
      ))}
      {hits.length > shown && (
        <button type="button" onClick={() => setShown(shown + CARDS)}>
          {t.search.showMore}
        </button>
      )}
      {explained && (
        <WhyDialog asked={asked} stage={answer.stage} hit={explained} close={() => setExplained(undefined)} />
      )}
    </>
  );
}
