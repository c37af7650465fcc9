// Requests, latency, memory and index work of the node that serves the console.

import { useRef } from "preact/hooks";
import { call } from "../api/client";
import { between, gauge, type Interval, PERCENTILES, type Reading, readMetrics } from "../api/metrics";
import { bytes, count, duration, rounded, sum } from "../lib/format";
import { useLoad } from "../lib/load";
import { t } from "../texts";
import { Chart } from "../ui/chart";
import { Bar, Figures, Panel, Table } from "../ui/layout";
import { Loaded } from "../ui/status";
import { UserText } from "../ui/text";

const EVERY_MS = 2000;
/** Ten minutes. */
const INTERVALS_MAX = 300;

const perSecond = (rate: number) => `${rounded(rate)}/s`;

function OfCollection({ collection }: { collection: string }) {
  const state = useLoad(
    async (signal) => {
      const options = { path: { collection_name: collection }, signal };
      const [memory, work] = await Promise.all([
        call("get", "/collections/{collection_name}/memory", options),
        call("get", "/collections/{collection_name}/optimizations", options),
      ]);
      return { ...memory.result, ...work.result };
    },
    [collection],
    EVERY_MS,
  );
  return (
    <Loaded from={state}>
      {({ components, total_bytes, running, summary }) => (
        <div class="columns">
          <Panel title={t.operations.memoryOf(collection)} hint={t.operations.memoryHint(bytes(total_bytes))}>
            <Table
              label={t.operations.components}
              rows={components.toSorted((one, other) => other.memory_bytes - one.memory_bytes)}
              columns={[
                {
                  title: t.operations.component,
                  cell: (one) => (
                    <>
                      {t.operations.kinds[one.kind]}{" "}
                      <span class="muted">
                        <UserText text={one.name} />
                      </span>
                    </>
                  ),
                },
                { title: t.operations.share, cell: (one) => <Bar share={one.memory_bytes / (total_bytes || 1)} /> },
                { title: t.operations.memory, isNumber: true, cell: (one) => bytes(one.memory_bytes) },
                { title: t.operations.inFiles, isNumber: true, cell: (one) => bytes(one.disk_bytes) },
              ]}
            />
          </Panel>
          <Panel title={t.operations.indexWork(collection)}>
            {running.map(({ progress: { done, total } }, at) => (
              <label key={at} class="field">
                {t.operations.indexing(count(done), count(total))}
                <progress value={done} max={total} />
              </label>
            ))}
            {summary.queued_points > 0 && <p>{t.operations.queued(count(summary.queued_points))}</p>}
            {!running.length && !summary.queued_points && <p class="muted">{t.operations.noIndexWork}</p>}
          </Panel>
        </div>
      )}
    </Loaded>
  );
}

export function LoadView({ collection }: { collection?: string }) {
  const past = useRef<{ reading: Reading; intervals: Interval[] } | null>(null);
  const load = useLoad(
    async (signal) => {
      const reading = await readMetrics(signal);
      const intervals = past.current ? [...past.current.intervals, between(past.current.reading, reading)] : [];
      past.current = { reading, intervals: intervals.slice(-INTERVALS_MAX) };
      return past.current;
    },
    [],
    EVERY_MS,
  );
  return (
    <>
      <Loaded from={load}>
        {({ reading, intervals }) => {
          const last = intervals.at(-1);
          const x = intervals.map((one) => one.time);
          const slowest = last?.percentiles.at(-1);
          const hasRequests = sum(intervals.map((one) => one.requests)) > 0;
          return (
            <>
              <Panel title={t.operations.node} hint={t.operations.nodeHint}>
                <Figures
                  figures={[
                    [t.operations.requests, last ? perSecond(last.requests) : "–"],
                    [t.operations.failures, last ? perSecond(last.failures) : "–"],
                    [t.operations.p99, slowest == null ? "–" : duration(slowest)],
                    [t.operations.resident, bytes(gauge(reading, "process_resident_memory_bytes"))],
                    [t.operations.memoryLimit, bytes(gauge(reading, "quiver_memory_limit_bytes"))],
                    [t.operations.disk, bytes(gauge(reading, "quiver_disk_free_bytes"))],
                  ]}
                />
                {!hasRequests && <p class="muted">{t.operations.noRequests}</p>}
              </Panel>
              {hasRequests && (
                <div class="columns">
                  <Panel title={t.operations.requests}>
                    <Chart
                      label={t.operations.requests}
                      x={x}
                      format={perSecond}
                      series={[
                        { label: t.operations.all, values: intervals.map((one) => one.requests) },
                        { label: t.operations.failures, values: intervals.map((one) => one.failures) },
                      ]}
                    />
                  </Panel>
                  <Panel title={t.operations.latency}>
                    <Chart
                      label={t.operations.latency}
                      x={x}
                      format={duration}
                      series={PERCENTILES.map((percentile, at) => ({
                        label: `p${percentile}`,
                        values: intervals.map((one) => one.percentiles[at] ?? null),
                      }))}
                    />
                  </Panel>
                </div>
              )}
            </>
          );
        }}
      </Loaded>
      {collection !== undefined && !load.error && <OfCollection collection={collection} />}
    </>
  );
}
