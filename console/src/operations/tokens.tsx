// Makes tokens (docs/access.md#jwt-and-role-based-access-control-rbac). They are signed here, with the key that has signed in.

import { hmac } from "@noble/hashes/hmac.js";
import { sha256 } from "@noble/hashes/sha2.js";
import { utf8ToBytes } from "@noble/hashes/utils.js";
import { useState } from "preact/hooks";
import { credentials } from "../api/client";
import { useSession } from "../api/rights";
import { moment } from "../lib/format";
import { parse, stringify } from "../lib/json";
import { t } from "../texts";
import { NumberInput, named, type Options, optionsOf, Select, TextInput } from "../ui/inputs";
import { Panel } from "../ui/layout";
import { Empty } from "../ui/status";
import { Code } from "../ui/text";

const EVERYTHING = "";

const base64url = (bytes: Uint8Array) =>
  btoa(String.fromCharCode(...bytes))
    .replaceAll("+", "-")
    .replaceAll("/", "_")
    .replaceAll("=", "");

/** Not by WebCrypto, which pages lack that are served without HTTPS. */
function sign(claims: object, key: string): string {
  const text = [{ alg: "HS256", typ: "JWT" }, claims].map((part) => base64url(utf8ToBytes(stringify(part)))).join(".");
  return `${text}.${base64url(hmac(sha256, utf8ToBytes(key), utf8ToBytes(text)))}`;
}

/** Whole numbers and booleans are such, unless they are in quotes. */
const tenantValue = (text: string) => (/^(-?[1-9]\d*|0|true|false|"[^"\\]*")$/.test(text) ? parse(text) : text);

function TokenForm({ chosen }: { chosen?: string }) {
  const { collections } = useSession();
  const [form, setForm] = useState({
    subject: "",
    collection: chosen ?? EVERYTHING,
    mode: "r",
    field: "",
    value: "",
    days: 30,
  });
  const [made, setMade] = useState<{ token: string; exp: number }>();
  const change = (part: Partial<typeof form>) => {
    setForm({ ...form, ...part });
    setMade(undefined);
  };
  const { subject, collection, mode, field, value, days } = form;
  const onSubmit = (event: Event) => {
    event.preventDefault();
    const payload = field ? { [field]: tenantValue(value) } : undefined;
    const access = collection === EVERYTHING ? mode : [{ collection, access: mode, payload }];
    const exp = Math.floor(Date.now() / 1000) + days * 86_400;
    setMade({ exp, token: sign({ sub: subject || undefined, exp, access }, credentials.key) });
  };
  const modes: Options<string> =
    collection === EVERYTHING ? optionsOf(t.operations.globalModes) : optionsOf(t.operations.collectionModes);
  return (
    <Panel title={t.operations.newToken} hint={t.operations.tokenHint}>
      <form class="stack" onSubmit={onSubmit}>
        <div class="row fields">
          <TextInput label={t.operations.subject} value={subject} onChange={(text) => change({ subject: text })} />
          <Select
            label={t.operations.scope}
            value={collection}
            onChange={(name) => change({ collection: name, mode: "r" })}
            options={[[EVERYTHING, t.operations.everything], ...named(collections)]}
          />
          <Select
            label={t.operations.may}
            value={mode}
            onChange={(access) => change({ mode: access })}
            options={modes}
          />
          <NumberInput
            label={t.operations.days}
            required
            min={1}
            max={3650}
            value={days}
            onChange={(number = 1) => change({ days: number })}
          />
        </div>
        {collection !== EVERYTHING && (
          <div class="row fields">
            <TextInput
              label={t.operations.tenantField}
              required={!!value}
              value={field}
              onChange={(text) => change({ field: text })}
            />
            <TextInput
              label={t.operations.tenantValue}
              required={!!field}
              value={value}
              onChange={(text) => change({ value: text })}
            />
          </div>
        )}
        <div>
          <button type="submit" class="primary">
            {t.operations.makeToken}
          </button>
        </div>
      </form>
      {made && (
        <>
          <Code label={t.operations.token} text={made.token} />
          <p class="muted" role="status">
            {t.operations.validUntil(moment(made.exp * 1000))}
          </p>
        </>
      )}
    </Panel>
  );
}

export function TokensView({ collection }: { collection?: string }) {
  if (!useSession().access.takes_tokens) {
    return <Empty title={t.operations.noTokens} hint={t.operations.noTokensHint} />;
  }
  if (/^eyJ[\w-]*\.[\w-]*\.[\w-]*$/.test(credentials.key)) {
    return <Empty title={t.operations.needsKey} hint={t.operations.needsKeyHint} />;
  }
  return <TokenForm chosen={collection} />;
}
