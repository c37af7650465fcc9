// Explain: the plan of the present search, or of a request that was slow.

import { useSession } from "../api/rights";
import type { Schemas } from "../api/types";
import { type Collection, describe } from "../collection/describe";
import { filterOf, useRules } from "../collection/filter";
import { moment } from "../lib/format";
import { useLoad } from "../lib/load";
import { go, href, type Route } from "../lib/route";
import { store, stored } from "../lib/store";
import { QuestionForm } from "../search/question";
import { answer, ask } from "../search/request";
import type { Stage } from "../search/stages";
import { settingsOf, useSearch } from "../search/state";
import { Unasked } from "../search/unasked";
import { t } from "../texts";
import { Page } from "../ui/layout";
import { Empty, Loaded } from "../ui/status";
import { Advice } from "./advice";
import { PlanView } from "./plan";

type SlowRequest = Schemas["SlowRequest"];

export function ExplainPage({ collection, route }: { collection: Collection; route: Route }) {
  const [search] = useSearch(collection);
  const [rules] = useRules(collection.name);
  const { question } = search;
  const explained = useLoad(
    async (signal) => {
      if (!question.value) return undefined;
      const stage = settingsOf(collection, search).at(route.tab === "b" ? -1 : 0) as Stage;
      return answer(await ask({ collection, question, filter: filterOf(rules) }, [stage], signal), stage, signal, true);
    },
    [collection, search, rules, route.tab],
  );
  return (
    <Page title={t.frame.pages.explain} hint={t.explain.hint}>
      <QuestionForm collection={collection} repeat={explained.reload} />
      {question.value ? (
        <Loaded from={explained}>
          {(found) =>
            found?.plan && (
              <>
                <Advice collection={collection} plan={found.plan} seconds={found.seconds} />
                <PlanView plan={found.plan} seconds={found.seconds} />
              </>
            )
          }
        </Loaded>
      ) : (
        <Unasked collection={collection} />
      )}
    </Page>
  );
}

export function explainSlow(request: SlowRequest): void {
  store("slow", request);
  go({ page: "explain", tab: "slow" });
}

/** The server keeps no values of a slow request, so it cannot be asked again. */
export function SlowPlanPage() {
  const { may } = useSession();
  const request = stored<SlowRequest | null>("slow", null);
  const name = request?.collection_name ?? "";
  const { value, reload } = useLoad(
    async (signal) => request && describe(name, may("ReadCollection", name), signal),
    [],
  );
  const back = (
    <a class="button" href={href({ page: "operations", tab: "slow" })}>
      {t.explain.allSlow}
    </a>
  );
  if (!request)
    return (
      <Page title={t.frame.pages.explain}>
        <Empty title={t.explain.noSlow} hint={t.explain.noSlowHint}>
          {back}
        </Empty>
      </Page>
    );
  return (
    <Page
      title={t.frame.pages.explain}
      hint={[request.request_name, name, moment(request.datetime)].join(" · ")}
      actions={back}
    >
      {value && !value.leftCold && (
        <Advice collection={{ ...value, reload }} plan={request.plan} seconds={request.duration} />
      )}
      <PlanView plan={request.plan} seconds={request.duration} />
    </Page>
  );
}
