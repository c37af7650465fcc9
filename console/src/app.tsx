// Signs in, and shows the page that the address names.

import { useEffect, useErrorBoundary, useMemo, useState } from "preact/hooks";
import { ApiError, call, credentials } from "./api/client";
import { allows, type Need, type Session, SessionContext, useSession } from "./api/rights";
import { ColdNotice } from "./collection/cold";
import { type Collection, describe } from "./collection/describe";
import { DataPage } from "./data/page";
import { ExplainPage, SlowPlanPage } from "./explain/page";
import { Frame } from "./frame";
import { useLoad } from "./lib/load";
import { type Route, useRoute } from "./lib/route";
import { store, stored, useStored } from "./lib/store";
import { OperationsPage } from "./operations/page";
import { QualityPage } from "./quality/page";
import { RequestsPage } from "./requests/page";
import { SearchPage } from "./search/page";
import { CollectionsPage } from "./start/page";
import { SignIn } from "./start/sign-in";
import { Tour } from "./start/tour";
import { t } from "./texts";
import { Page } from "./ui/layout";
import { Failure, Loaded } from "./ui/status";
import { useTheme } from "./ui/theme";

const OF_COLLECTION = { search: SearchPage, explain: ExplainPage, data: DataPage, quality: QualityPage };
type CollectionPage = keyof typeof OF_COLLECTION;

async function openSession(signal: AbortSignal): Promise<Omit<Session, "reload">> {
  const { result: access } = await call("get", "/access", { signal });
  const [models, collections] = await Promise.all([
    call("get", "/models", { signal }),
    call("get", "/collections", { signal }),
  ]);
  return {
    access,
    models: models.result.models,
    collections: collections.result.collections.map((one) => one.name).sort(),
    may: (need: Need, collection?: string) => allows(access, need, collection),
  };
}

function OfCollection({ name, route }: { name: string; route: Route }) {
  const { may } = useSession();
  const [mayWake, setMayWake] = useState(false);
  const described = useLoad((signal) => describe(name, may("ReadCollection", name), signal, mayWake), [mayWake]);
  const { value, reload } = described;
  const collection = useMemo((): Collection | undefined => value && { ...value, reload }, [value]);
  const page = route.page as CollectionPage;
  const Shown = OF_COLLECTION[page];
  if (collection && !collection.leftCold) return <Shown collection={collection} route={route} />;
  return (
    <Page title={t.frame.pages[page]}>
      <Loaded from={described}>
        {({ leftCold }) => leftCold && <ColdNotice cold={leftCold} isWaking={mayWake} wake={() => setMayWake(true)} />}
      </Loaded>
    </Page>
  );
}

function Content({ route }: { route: Route }) {
  const { may } = useSession();
  const [error, retry] = useErrorBoundary();
  useEffect(() => {
    if (error) retry();
  }, [route.page, route.collection, route.tab]);
  if (error) return <Failure error={error} retry={retry} />;
  if (route.page === "explain" && route.tab === "slow") return <SlowPlanPage />;
  if (route.page === "operations" && may("ReadServer")) return <OperationsPage route={route} />;
  if (route.page === "requests") return <RequestsPage route={route} />;
  if (route.collection !== undefined && Object.hasOwn(OF_COLLECTION, route.page)) {
    return <OfCollection key={route.collection} name={route.collection} route={route} />;
  }
  return <CollectionsPage />;
}

function SignedIn() {
  const { collections } = useSession();
  const given = useRoute();
  const last = stored("collection", "");
  const route = { ...given, collection: given.collection ?? (collections.includes(last) ? last : collections[0]) };
  useEffect(() => store("collection", route.collection ?? ""), [route.collection]);
  return (
    <Frame route={route}>
      <Tour />
      <Content route={route} />
    </Frame>
  );
}

export function App() {
  useTheme();
  const [key, setKey] = useStored("key", "");
  credentials.key = key;
  const opened = useLoad(openSession, [key]);
  const { value, error, reload } = opened;
  // A token may end at any time.
  credentials.onRefused = () => value && reload();
  const session = useMemo(() => value && { ...value, reload }, [value]);
  if (session)
    return (
      <SessionContext.Provider value={session}>
        <SignedIn />
      </SessionContext.Provider>
    );
  const isRefused = error instanceof ApiError && [401, 403].includes(error.status);
  return (
    <main class="alone stack">
      <h1>Quiver</h1>
      {isRefused ? (
        <SignIn wasRefused={key !== ""} signIn={(given) => (given === key ? reload() : setKey(given))} />
      ) : (
        <Loaded from={opened}>{() => null}</Loaded>
      )}
    </main>
  );
}
