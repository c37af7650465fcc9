// The cluster as one picture, put together from what it has noted and what its nodes say now.

import { call } from "../api/client";
import type { Schemas } from "../api/types";
import { t } from "../texts";

export interface Node extends Partial<Schemas["PeerInfo"]> {
  id: number;
  /** Its host and port. */
  label: string;
  isResponsive: boolean;
  isLeader: boolean;
}

export type Shard = Schemas["DistributedShardTelemetry"] & {
  /** Only a node with a replica knows it. */
  leader?: number | null;
};

export interface Topology {
  isCluster: boolean;
  nodes: Node[];
  /** Of the chosen collection. */
  shards: Shard[];
  /** The number of its cold shards, which are not among `shards`. */
  coldCount: number;
  transfers: Schemas["ShardTransfer"][];
  reshardings: Schemas["ReshardingInfo"][];
  /** Transfers of other collections. */
  otherTransfers: number;
}

export async function readTopology(collection: string | undefined, signal: AbortSignal): Promise<Topology> {
  const [{ result: noted }, { result: live }, local] = await Promise.all([
    call("get", "/cluster", { signal }),
    // A node that is silent for so long is shown as such.
    call("get", "/cluster/telemetry", { query: { timeout: 2 }, signal }),
    collection === undefined
      ? undefined
      : call("get", "/collections/{collection_name}/cluster", { path: { collection_name: collection }, signal }),
  ]);
  const cluster = "peers" in noted ? noted : undefined;
  const nodes = Object.entries(live.cluster.peers).map(
    ([id, { uri, responsive }]): Node => ({
      ...cluster?.peers[id],
      id: (Number.isSafeInteger(Number(id)) ? Number(id) : BigInt(id)) as number,
      label: uri.replace(/^https?:|\//g, "") || t.operations.node,
      isResponsive: responsive,
      isLeader: String(cluster?.raft_info.leader) === id,
    }),
  );
  const own = live.collections[collection ?? ""];
  const leaderOf = ({ id, replicas }: Shard) =>
    replicas.length === 1
      ? replicas[0]?.peer_id
      : local?.result.local_shards.find((shard) => shard.shard_id === id)?.leader;
  const listed = local ? [...local.result.local_shards, ...local.result.remote_shards] : [];
  return {
    isCluster: !!cluster,
    nodes: nodes.sort((one, other) => one.label.localeCompare(other.label, "en", { numeric: true })),
    shards: own?.shards.map((shard) => ({ ...shard, leader: leaderOf(shard) })) ?? [],
    coldCount: (local?.result.shard_count ?? 0) - new Set(listed.map((shard) => shard.shard_id)).size,
    transfers: own?.shard_transfers ?? [],
    reshardings: own?.reshardings ?? [],
    otherTransfers: Object.values(live.collections).flatMap((one) => (one === own ? [] : one.shard_transfers)).length,
  };
}
