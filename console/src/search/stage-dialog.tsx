// The settings of one stage.

import { useState } from "preact/hooks";
import { useSession } from "../api/rights";
import { BM25, type Collection, vectorLabel } from "../collection/describe";
import { t } from "../texts";
import { type Closable, FormDialog } from "../ui/dialog";
import { Checkbox, NumberInput, named, optionsOf, Select, TextInput } from "../ui/inputs";
import { formulaQuery } from "./formula";
import { hasPassages, PASSAGE, type Question, type Stage, scoredFields, titleOf, withInput } from "./stages";

interface Editing<S> {
  collection: Collection;
  kind: Question["kind"];
  stage: S;
  change: (stage: Stage) => void;
}

function NearestFields({ collection, kind, stage, change }: Editing<Stage & { kind: "nearest" }>) {
  const { models } = useSession();
  const vector = collection.vectors.find((one) => one.name === stage.using);
  const fitting = vector?.size
    ? models.filter((one) => one.kind === "text" && one.size === vector.size).map((one) => one.name)
    : [BM25];
  return (
    <>
      <Select
        label={t.search.vector}
        value={stage.using}
        onChange={(using) => change({ ...stage, using, model: undefined })}
        options={collection.vectors.map(({ name }) => [name, vectorLabel(name)])}
      />
      {kind === "text" && !vector?.model && fitting.length > 0 && (
        <Select
          label={t.search.model}
          value={stage.model ?? ""}
          onChange={(model) => change({ ...stage, model: model || undefined })}
          options={[["", t.search.noModel], ...named(fitting)]}
        />
      )}
      {vector?.size && (
        <>
          <NumberInput
            label={t.search.ef}
            placeholder={t.search.default}
            min={1}
            value={stage.ef}
            onChange={(ef) => change({ ...stage, ef })}
          />
          <Checkbox
            label={t.search.exact}
            value={!!stage.isExact}
            onChange={(isExact) => change({ ...stage, isExact })}
          />
        </>
      )}
    </>
  );
}

function Fields(props: Editing<Stage>) {
  const { models } = useSession();
  const { collection, stage, change } = props;
  const fieldAmong = (field: string, fields: string[]) => (
    <Select
      label={t.collection.field}
      value={field}
      onChange={(chosen) => change({ ...stage, field: chosen } as Stage)}
      options={named(fields)}
    />
  );
  switch (stage.kind) {
    case "nearest":
      return <NearestFields {...props} stage={stage} />;
    case "words":
      return fieldAmong(stage.field, scoredFields(collection));
    case "fusion":
      return (
        <>
          <Select
            label={t.search.method}
            value={stage.method}
            onChange={(method) => change({ ...stage, method })}
            options={optionsOf(t.search.methods)}
          />
          {stage.method === "rrf" && (
            <NumberInput
              label={t.search.k}
              required
              min={1}
              value={stage.k}
              onChange={(k = 1) => change({ ...stage, k })}
            />
          )}
        </>
      );
    case "formula":
      return (
        <>
          <TextInput
            label={t.search.kinds.formula}
            required
            value={stage.formula}
            onChange={(formula) => change({ ...stage, formula })}
          />
          <p class="muted">{t.search.formulaHint}</p>
        </>
      );
    case "rerank":
      return (
        <>
          <Select
            label={t.search.model}
            value={stage.model}
            onChange={(model) => change({ ...stage, model })}
            options={named(models.filter((one) => one.kind === "reranker").map((one) => one.name))}
          />
          {fieldAmong(stage.field, [
            ...(hasPassages(collection) ? [PASSAGE] : []),
            ...collection.fields.filter(({ type }) => type === "text" || type === "keyword").map((one) => one.path),
          ])}
        </>
      );
  }
}

export function StageDialog({
  stage: before,
  change,
  remove,
  close,
  ...rest
}: Editing<Stage> & Closable & { remove?: () => void }) {
  const [stage, setStage] = useState(before);
  const submit = async () => {
    if (stage.kind === "formula") formulaQuery(stage.formula);
    change(stage);
  };
  const closing = (action: () => void) => () => {
    close();
    action();
  };
  return (
    <FormDialog title={titleOf(before)} action={t.search.apply} submit={submit} close={close}>
      <Fields {...rest} stage={stage} change={setStage} />
      <NumberInput
        label={t.search.limit}
        required
        min={1}
        max={10_000}
        value={stage.limit}
        onChange={(limit = 1) => setStage({ ...stage, limit })}
      />
      <div class="row">
        <button
          type="button"
          class="small"
          onClick={closing(() => change(withInput(stage, rest.collection, rest.kind)))}
        >
          {t.search.addInput}
        </button>
        {remove && (
          <button type="button" class="small" onClick={closing(remove)}>
            {t.search.removeStage}
          </button>
        )}
      </div>
    </FormDialog>
  );
}
