// Texts of users: shown, never run, and unable to hide anything or to reorder what stands around them.

import { useState } from "preact/hooks";
import type { Highlight } from "../api/types";
import { t } from "../texts";
import { Scrolling } from "./layout";

/** Controls and invisible characters, but for line breaks, and joiners within scripts and emoji that need them. */
const INVISIBLE = /((?![\t\n\r\u200c\u200d])[\p{Cc}\p{Cf}]|(?<!\P{ASCII})(?:\u200c|\u200d))/u;

const codePoint = (character: string) => `U+${character.codePointAt(0)?.toString(16).toUpperCase().padStart(4, "0")}`;

const visible = (text: string) =>
  text.split(INVISIBLE).map((part, at) =>
    at % 2 ? (
      <span key={at} class="invisible">
        {codePoint(part)}
      </span>
    ) : (
      part
    ),
  );

function More({ onClick }: { onClick: () => void }) {
  return (
    <button type="button" class="link" onClick={onClick}>
      {t.common.more}
    </button>
  );
}

export function UserText({ text, max = 400 }: { text: string; max?: number }) {
  const [isWhole, setWhole] = useState(false);
  const isCut = !isWhole && text.length > max;
  return (
    <>
      <bdi>{visible(isCut ? text.slice(0, max).toWellFormed() : text)}</bdi>
      {isCut && <More onClick={() => setWhole(true)} />}
    </>
  );
}

/** Alternates between plain and marked parts. `shift` is added to the positions of the matches, which may then lie outside the text. */
function withMarks(text: string, matches: Highlight["matches"], shift: number) {
  // The server counts code points, whereas the indexes of a string count an emoji twice.
  const characters = [...text];
  const cuts = [0, ...matches.flatMap(({ start, end }) => [start, end]).map((at) => Math.max(0, at + shift))];
  const parts = cuts.map((from, at) => characters.slice(from, cuts[at + 1]).join(""));
  return parts.map((part, at) => part && (at % 2 ? <mark key={at}>{visible(part)}</mark> : visible(part)));
}

/** Shows the best fragment of `text` with the matching words marked, and the rest after a click. */
export function HighlightedText({ text, highlight }: { text: string; highlight: Highlight }) {
  const [isWhole, setWhole] = useState(false);
  const { fragment, offset, matches } = highlight;
  const isCut = !isWhole && fragment.trim() !== text.trim();
  return (
    <>
      {isCut && offset > 0 && <span class="muted">… </span>}
      <bdi>{isWhole ? withMarks(text, matches, offset) : withMarks(fragment, matches, 0)}</bdi>
      {isCut && <More onClick={() => setWhole(true)} />}
    </>
  );
}

/** Twice the default size of an imported passage. Longer texts are cut like prose. */
const LINES_LENGTH_MAX = 2000;

const isIndented = (text: string) => /^[ \t]+\S/m.test(text);

/** Whether a text has the rows of a table, or is indented like code. */
export const hasLines = (text: string): boolean =>
  text.length <= LINES_LENGTH_MAX &&
  text.includes("\n") &&
  (isIndented(text) || text.split("\n").filter((line) => line.includes("|")).length > 1);

/** Shows the whole text, because a row means little without the header above it. A line that wraps continues indented. */
export function Lines({ text, highlight }: { text: string; highlight?: Highlight | null }) {
  let shift = highlight?.offset ?? 0;
  const lines = text.split(/(?<=\n)/).map((line, at) => {
    const parts = withMarks(line, highlight?.matches ?? [], shift);
    shift -= [...line].length;
    return <span key={at}>{parts}</span>;
  });
  return <bdi class={isIndented(text) && !text.includes(" | ") ? "lines indented" : "lines"}>{lines}</bdi>;
}

/** Text for machines, with a button that copies it. */
export function Code({ label, text }: { label: string; text: string }) {
  const [copied, setCopied] = useState<string>();
  const copy = async (button: HTMLElement) => {
    // Without HTTPS there is no clipboard but for what is selected.
    if (navigator.clipboard) await navigator.clipboard.writeText(text);
    else {
      getSelection()?.selectAllChildren(button.parentElement?.querySelector("pre") as Node);
      document.execCommand("copy");
    }
    setCopied(text);
  };
  return (
    <div class="code">
      <button type="button" class="small" aria-live="polite" onClick={(event) => copy(event.currentTarget)}>
        {copied === text ? t.common.copied : t.common.copy}
      </button>
      <Scrolling label={label}>
        <pre>
          <UserText text={text} max={100_000} />
        </pre>
      </Scrolling>
    </div>
  );
}
