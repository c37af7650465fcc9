// A point with its payload.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { spellId } from "../api/points";
import type { Hit, Payload } from "../api/types";
import { stringify } from "../lib/json";
import { useStored } from "../lib/store";
import { t } from "../texts";
import { HighlightedText, hasLines, Lines, UserText } from "../ui/text";
import { valuesOf } from "./describe";

const TITLES = ["title", "name", "word", "heading", "label", "question"];
const PLACES = ["page", "slide", "chapter", "message", "row", "line", "paragraph"];
const MEMBERS_SHOWN = 8;
/** `quiver import` keeps its own state in this field, so it is shown only on request. */
const INTERNAL = "_import";

const isEmbedded = (value: unknown) => typeof value === "string" && /^data:image\/[\w+.-]+[;,]/.test(value);
const isLinked = (value: unknown) =>
  typeof value === "string" && /^https?:\/\/\S+\.(png|jpe?g|webp|gif|avif|svg)(\?\S*)?$/i.test(value);

/** The strings of a field, joined as the server joins them for a highlight. */
const textAt = (payload: Payload, field: string): string =>
  valuesOf(payload)
    .flatMap(([path, value]) => (path === field && typeof value === "string" ? [value] : []))
    .join("\n");

/** Returns the file and the place of an imported passage, as in "manual.pdf, page 3". */
function origin(payload: Payload): string | undefined {
  if (typeof payload.source !== "string" || !payload.source) return undefined;
  const unit = PLACES.find((name) => typeof payload[name] === "number");
  const file = payload.source.replace(/^.*\/(?=.)/, "");
  return unit ? `${file}, ${unit} ${payload[unit]}` : file;
}

/** Another server learns who looks at its pictures, so they are loaded only when asked for. */
function Picture({ name, source }: { name: string; source: string }) {
  const [mayLink, setMayLink] = useStored("linked-pictures", false);
  if (isEmbedded(source) || mayLink) return <img src={source} alt={name} loading="lazy" />;
  return (
    <button type="button" class="picture" onClick={() => setMayLink(true)}>
      {t.collection.loadPictures}
    </button>
  );
}

interface CardProps {
  point: Pick<Hit, "id" | "payload" | "highlight">;
  /** The path of the field that the point's highlight is from. */
  highlighted?: string;
  /** Stands before the title. */
  rank?: ComponentChildren;
  /** Stands after it. */
  aside?: ComponentChildren;
  children?: ComponentChildren;
}

export function Card({ point, highlighted, rank, aside, children }: CardProps) {
  const [isWhole, setWhole] = useState(false);
  const payload = point.payload ?? {};
  const title = TITLES.find((name) => typeof payload[name] === "string" && payload[name]);
  const label = title ? String(payload[title]) : origin(payload);
  const picture = Object.entries(payload).find(([, value]) => isEmbedded(value) || isLinked(value));
  const marked = highlighted && point.highlight?.matches.length ? highlighted : undefined;
  const markedText = marked ? textAt(payload, marked) : "";
  const Marked = hasLines(markedText) ? Lines : HighlightedText;
  const fragment = marked && point.highlight && <Marked text={markedText} highlight={point.highlight} />;
  const hasFragmentRow = marked && marked !== title;
  const members = Object.entries(payload).filter(
    ([name, value]) => name !== title && name !== marked && !isEmbedded(value),
  );
  const texts = members.map(([name, value]) => [name, typeof value === "string" ? value : stringify(value)] as const);
  const shown = isWhole ? texts : texts.filter(([name]) => name !== INTERNAL).slice(0, MEMBERS_SHOWN);
  const id = spellId(point.id);
  return (
    <article class="card" aria-label={t.collection.point(id)}>
      {picture && <Picture name={picture[0]} source={String(picture[1])} />}
      <div class="stack">
        <header class="row">
          {rank}
          {label && <strong>{title && marked === title ? fragment : <UserText text={label} max={120} />}</strong>}
          <span class="muted id">
            id <UserText text={id} max={60} />
          </span>
          <span class="row last">
            {aside}
            {children}
          </span>
        </header>
        {(shown.length > 0 || hasFragmentRow) && (
          <dl class="payload">
            {hasFragmentRow && (
              <div class="long">
                <dt>
                  <UserText text={marked} max={60} />
                </dt>
                <dd>{fragment}</dd>
              </div>
            )}
            {shown.map(([name, text]) => (
              <div key={name} class={text.length > 50 || hasLines(text) ? "long" : undefined}>
                <dt>
                  <UserText text={name} max={60} />
                </dt>
                <dd>{hasLines(text) ? <Lines text={text} /> : <UserText text={text} />}</dd>
              </div>
            ))}
          </dl>
        )}
        {shown.length < texts.length && (
          <button type="button" class="link" onClick={() => setWhole(true)}>
            {t.collection.moreFields(texts.length - shown.length)}
          </button>
        )}
      </div>
    </article>
  );
}
