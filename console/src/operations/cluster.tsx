// Nodes, and the replicas of a collection on them; and what can be done to both.

import { useState } from "preact/hooks";
import { call } from "../api/client";
import { useSession } from "../api/rights";
import type { Schemas } from "../api/types";
import { coldShards, count, points } from "../lib/format";
import { useLoad } from "../lib/load";
import { t } from "../texts";
import { type Closable, Confirm, FormDialog, Opener } from "../ui/dialog";
import { NumberInput } from "../ui/inputs";
import { Panel, Table } from "../ui/layout";
import { Loaded } from "../ui/status";
import { UserText } from "../ui/text";
import { type Node, readTopology, type Shard, type Topology } from "./topology";

/** Each reading has all collections, so it is taken less often where they are many. */
const [EVERY_MS, MS_PER_COLLECTION] = [1000, 3];

const operate = (collection_name: string, body: Schemas["ClusterOperation"]) =>
  call("post", "/collections/{collection_name}/cluster", { path: { collection_name }, body });

const isTaking = ({ isResponsive, state }: Node) => isResponsive && state === "up";

function NodeCard({ node, mayChange }: { node: Node; mayChange: boolean }) {
  const { id, label, state = "up", zone, replicas, leads, comment, isResponsive, isLeader } = node;
  const path = { id };
  const action = (text: string, name: string, submit: () => Promise<unknown>, isDangerous = false) => (
    <Confirm key={name} class="small" label={name} title={`${name}: ${label}`} {...{ text, submit, isDangerous }} />
  );
  return (
    <li class="node stack" aria-label={label}>
      <div class="row">
        <strong>{label}</strong>
        <span class={`badge last ${isResponsive ? (state === "up" ? "green" : "yellow") : "red"}`}>
          {isResponsive || state !== "up" ? state : t.operations.silent}
        </span>
      </div>
      <p class="muted">
        {[
          `id ${id}`,
          zone,
          replicas !== undefined && t.operations.holds(count(replicas), count(leads ?? 0)),
          isLeader && t.operations.leadsCluster,
        ]
          .filter(Boolean)
          .join(" · ")}
      </p>
      {comment && <p class="note">{comment}</p>}
      {mayChange && (
        <div class="row">
          {state === "up" &&
            action(t.operations.drainText, t.operations.drain, () =>
              call("post", "/cluster/peer/{id}/drain", { path }),
            )}
          {state === "draining" &&
            action(t.operations.resumeText, t.operations.resume, () =>
              call("post", "/cluster/peer/{id}/resume", { path }),
            )}
          {replicas === 0 &&
            action(
              t.operations.removeText,
              t.operations.remove,
              () => call("delete", "/cluster/peer/{id}", { path }),
              true,
            )}
        </div>
      )}
    </li>
  );
}

interface ShardsProps {
  collection: string;
  topology: Topology;
  mayChange: boolean;
}

function Replica({ collection, topology, mayChange, shard, node }: ShardsProps & { shard: Shard; node: Node }) {
  const replica = shard.replicas.find((one) => one.peer_id === node.id);
  const transfer = topology.transfers.find((one) => one.shard_id === shard.id && one.to === node.id);
  const isUp = (id: number) => topology.nodes.some((one) => one.id === id && one.isResponsive);
  const source = shard.replicas.find((one) => one.state === "Active" && isUp(one.peer_id));
  const title = t.operations.replicaOf(shard.id, node.label);
  if (transfer)
    return (
      <div class="replica arriving">
        {t.operations.arriving}
        <small>{transfer.comment}</small>
      </div>
    );
  if (!replica) {
    if (!mayChange || !source || !isTaking(node)) return null;
    const replicate_shard = { shard_id: shard.id, from_peer_id: source.peer_id, to_peer_id: node.id };
    return (
      <Confirm
        class="small quiet"
        label={t.operations.copyHere}
        title={title}
        text={t.operations.copyText}
        submit={() => operate(collection, { replicate_shard })}
      />
    );
  }
  const isBroken = replica.state === "Dead" || !node.isResponsive;
  const spare = topology.nodes.find(
    (one) => isTaking(one) && !shard.replicas.some((other) => other.peer_id === one.id),
  );
  const isMoving = topology.transfers.some((one) => one.shard_id === shard.id);
  const isLeader = !isBroken && shard.leader === node.id;
  const role = isBroken
    ? t.operations.silent
    : replica.state !== "Active"
      ? replica.state.toLowerCase()
      : isLeader
        ? t.operations.leader
        : shard.leader == null
          ? t.operations.replica
          : t.operations.follower;
  return (
    <div class={`replica ${isBroken ? "broken" : isLeader ? "leader" : ""}`}>
      {role}
      <small>{replica.num_points != null && points(replica.num_points)}</small>
      {isBroken && mayChange && source && spare && !isMoving && (
        <Confirm
          class="small"
          label={t.operations.repair}
          title={title}
          submit={() =>
            operate(collection, { move_shard: { shard_id: shard.id, from_peer_id: node.id, to_peer_id: spare.id } })
          }
          text={t.operations.repairText(spare.label)}
        />
      )}
    </div>
  );
}

function SplitDialog({ collection, present, close }: Closable & { collection: string; present: number }) {
  const [shard_number, setNumber] = useState<number | undefined>(Math.min(present * 2, 256));
  return (
    <FormDialog
      title={t.operations.split}
      action={t.operations.start}
      close={close}
      submit={() => operate(collection, { start_resharding: { shard_number } })}
    >
      <NumberInput
        label={t.operations.shardNumber}
        required
        min={1}
        max={256}
        value={shard_number}
        onChange={setNumber}
      />
      <p class="muted">{t.operations.splitText}</p>
    </FormDialog>
  );
}

function Shards(props: ShardsProps & { maySplit: boolean }) {
  const { collection, topology, maySplit } = props;
  const { shards, coldCount, nodes, reshardings } = topology;
  // Those of shard keys are split one key at a time, by `quiver cluster split`.
  const split = maySplit && !reshardings.length && shards.length > 0 && shards.every((shard) => shard.key == null) && (
    <Opener label={t.operations.split}>
      {(close) => <SplitDialog collection={collection} present={shards.length} close={close} />}
    </Opener>
  );
  return (
    <Panel
      title={t.operations.shardsOf(collection)}
      hint={coldCount > 0 ? t.operations.coldHint(coldShards(coldCount)) : undefined}
      actions={split}
    >
      {reshardings.map(({ from_shards, to_shards, copied_shards }, at) => (
        <label key={at} class="field">
          {t.operations.resharding(from_shards, to_shards)}
          <progress value={copied_shards} max={from_shards} />
        </label>
      ))}
      <Table
        label={t.operations.replicas}
        rows={shards}
        columns={[
          {
            title: t.explain.shard,
            cell: ({ id, key }) => (
              <>
                {id} {key != null && <UserText text={String(key)} />}
              </>
            ),
          },
          ...nodes.map((node) => ({
            title: node.label,
            cell: (shard: Shard) => <Replica {...props} shard={shard} node={node} />,
          })),
        ]}
      />
    </Panel>
  );
}

export function ClusterView({ collection }: { collection?: string }) {
  const { may, collections } = useSession();
  const live = useLoad(
    (signal) => readTopology(collection, signal),
    [collection],
    EVERY_MS + MS_PER_COLLECTION * collections.length,
  );
  return (
    <Loaded from={live}>
      {(topology) => {
        const mayChange = may("Manage") && topology.isCluster;
        const rebalance = mayChange && (
          <Confirm
            label={t.operations.rebalance}
            title={t.operations.rebalance}
            text={t.operations.rebalanceText}
            submit={() => call("post", "/cluster/rebalance", {})}
          />
        );
        return (
          <>
            <Panel
              title={t.operations.nodes}
              actions={rebalance}
              hint={topology.isCluster ? undefined : t.operations.alone}
            >
              <ul class="nodes">
                {topology.nodes.map((node) => (
                  <NodeCard key={String(node.id)} node={node} mayChange={mayChange} />
                ))}
              </ul>
              {topology.otherTransfers > 0 && (
                <p class="muted" role="status">
                  {t.operations.otherTransfers(topology.otherTransfers)}
                </p>
              )}
            </Panel>
            {collection !== undefined && (
              <Shards
                key={collection}
                collection={collection}
                topology={topology}
                mayChange={mayChange}
                maySplit={may("Manage")}
              />
            )}
          </>
        );
      }}
    </Loaded>
  );
}
