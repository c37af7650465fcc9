// The collections, and on an empty server the first steps.

import { useState } from "preact/hooks";
import { call } from "../api/client";
import { useSession } from "../api/rights";
import type { Schemas } from "../api/types";
import { vectorsOf } from "../collection/describe";
import { coldShards, count } from "../lib/format";
import { useLoad, useTask } from "../lib/load";
import { href } from "../lib/route";
import { t } from "../texts";
import { type Closable, FormDialog, Opener } from "../ui/dialog";
import { TextInput } from "../ui/inputs";
import { type Column, Page, Table } from "../ui/layout";
import { Empty, TaskStatus } from "../ui/status";
import { UserText } from "../ui/text";
import { CreateDialog } from "./create";
import { loadSample, SAMPLE_NAME } from "./sample";
import { startTour } from "./tour";

/** Only these are asked for their size: a server may have ten thousand. */
const PAGE = 20;
/** A fork first uploads the shards that have changed, which can take longer than the server's default timeout. */
const FORK_TIMEOUT_S = 3600;

function DeleteDialog({ name, close }: Closable & { name: string }) {
  const { reload } = useSession();
  const [typed, setTyped] = useState("");
  const submit = () =>
    call("delete", "/collections/{collection_name}", { path: { collection_name: name } }).then(reload);
  return (
    <FormDialog
      title={t.start.deleteTitle}
      action={t.start.delete}
      isDangerous
      isReady={typed === name}
      submit={submit}
      close={close}
    >
      <p>{t.start.deleteText}</p>
      <TextInput label={t.start.typeName(name)} value={typed} onChange={setTyped} />
    </FormDialog>
  );
}

function ForkDialog({ source, close }: Closable & { source: string }) {
  const { reload } = useSession();
  const [name, setName] = useState(`${source}-fork`);
  const submit = () =>
    call("put", "/collections/{collection_name}", {
      path: { collection_name: name },
      query: { timeout: FORK_TIMEOUT_S },
      body: { init_from: { collection: source, fork: true } },
      hasNoTimeout: true,
    }).then(reload);
  return (
    <FormDialog title={t.start.forkTitle} action={t.start.fork} submit={submit} close={close}>
      <p>{t.start.forkText(source)}</p>
      <TextInput label={t.start.forkName} required value={name} onChange={setName} />
    </FormDialog>
  );
}

function spellVectors(info: Schemas["CollectionInfo"]): string {
  const spelled = vectorsOf(info).map(
    ({ name, size, distance }) => (name && `${name}: `) + (size ? t.start.dense(size, distance) : t.start.sparse),
  );
  return spelled.join(" · ");
}

function List() {
  const { collections, may } = useSession();
  const [part, setPart] = useState("");
  const [offset, setOffset] = useState(0);
  const matching = collections.filter((name) => name.toLowerCase().includes(part.toLowerCase()));
  const from = offset < matching.length ? offset : 0;
  const shown = matching.slice(from, from + PAGE);
  const { value: infos } = useLoad(
    async (signal) => {
      const read = (collection_name: string) =>
        call("get", "/collections/{collection_name}", { path: { collection_name }, signal });
      const known = shown.filter((name) => may("ReadCollection", name));
      const answers = await Promise.allSettled(known.map(read));
      return new Map(
        answers.map((answer, at) => [known[at], answer.status === "fulfilled" ? answer.value.result : undefined]),
      );
    },
    [shown.join("/")],
    5000,
  );
  const known = (cell: (info: Schemas["CollectionInfo"]) => ReturnType<Column<string>["cell"]>) => (name: string) => {
    const info = infos?.get(name);
    return info ? cell(info) : "–";
  };
  const columns: Column<string>[] = [
    {
      title: t.start.name,
      cell: (name) => (
        <a href={href({ page: "search", collection: name })}>
          <UserText text={name} />
        </a>
      ),
    },
    {
      title: t.start.status,
      cell: known(({ status, cold }) => (
        <div class="row">
          <span class={`badge ${status}`}>{t.start.statuses[status]}</span>
          {cold && <span class="badge">{coldShards(cold.shards_count)}</span>}
        </div>
      )),
    },
    { title: t.start.points, isNumber: true, cell: known((info) => count(info.points_count)) },
    { title: t.start.vectors, cell: known((info) => <UserText text={spellVectors(info)} />) },
    {
      title: t.start.shards,
      isNumber: true,
      cell: known(({ config: { params } }) => `${params.shard_number} × ${params.replication_factor}`),
    },
  ];
  const actions = (name: string) => (
    <div key={name} class="row">
      <Opener label={t.start.fork} class="small">
        {(close) => <ForkDialog source={name} close={close} />}
      </Opener>
      <Opener label={t.start.delete} class="small">
        {(close) => <DeleteDialog name={name} close={close} />}
      </Opener>
    </div>
  );
  if (may("Manage")) columns.push({ title: t.common.actions, cell: actions });
  return (
    <div class="panel stack">
      <TextInput isBare label={t.start.find} placeholder={t.start.find} value={part} onChange={setPart} />
      {shown.length ? (
        <Table label={t.frame.pages.collections} rows={shown} columns={columns} />
      ) : (
        <Empty title={t.start.noMatch} hint={t.start.noMatchHint} />
      )}
      {matching.length > PAGE && (
        <div class="row end">
          <span class="muted">
            {t.start.range(count(from + 1), count(from + shown.length), count(matching.length))}
          </span>
          <button type="button" disabled={from === 0} onClick={() => setOffset(from - PAGE)}>
            {t.common.previous}
          </button>
          <button type="button" disabled={from + PAGE >= matching.length} onClick={() => setOffset(from + PAGE)}>
            {t.common.next}
          </button>
        </div>
      )}
    </div>
  );
}

export function CollectionsPage() {
  const { collections, may, reload } = useSession();
  const loading = useTask<void>();
  const hasSample = collections.includes(SAMPLE_NAME);
  const tour = () =>
    loading.start(async (signal, report) => {
      if (!hasSample) await loadSample(signal, report).finally(reload);
      startTour();
    });
  const isFirst = !collections.length;
  const tourButton = (hasSample || may("Manage")) && (
    <button type="button" class={isFirst ? "primary" : undefined} disabled={loading.done !== undefined} onClick={tour}>
      {hasSample ? t.start.tour : t.start.sampleAndTour}
    </button>
  );
  const create = may("Manage") && (
    <Opener label={t.start.create} class={isFirst ? undefined : "primary"}>
      {(close) => <CreateDialog close={close} />}
    </Opener>
  );
  return (
    <Page
      title={t.frame.pages.collections}
      hint={isFirst ? undefined : t.start.hint}
      actions={
        !isFirst && (
          <>
            {tourButton}
            {create}
          </>
        )
      }
    >
      {isFirst ? (
        <Empty title={t.start.welcome} hint={may("Manage") ? t.start.welcomeHint : t.start.noRights}>
          <div class="row">
            {tourButton}
            {create}
          </div>
        </Empty>
      ) : (
        <List />
      )}
      <TaskStatus task={loading} label={t.start.loadingSample} />
    </Page>
  );
}
