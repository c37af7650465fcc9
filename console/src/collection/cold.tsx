// Replaces the pages of a collection with cold shards, because those pages read points and would wake the shards.

import type { Schemas } from "../api/types";
import { bytes, coldShards, points } from "../lib/format";
import { t } from "../texts";
import { Empty } from "../ui/status";

interface ColdProps {
  cold: Schemas["ColdShards"];
  isWaking: boolean;
  wake: () => void;
}

export function ColdNotice({ cold, isWaking, wake }: ColdProps) {
  return (
    <Empty
      title={t.collection.hasCold(coldShards(cold.shards_count))}
      hint={t.collection.coldHint(points(cold.points_count), bytes(cold.image_bytes))}
    >
      <button type="button" class="primary" aria-busy={isWaking} onClick={wake}>
        {isWaking ? t.common.working : t.collection.wake}
      </button>
    </Empty>
  );
}
