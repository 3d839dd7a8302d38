import type { Schema } from "@/api/client";
import { formatByteRate, formatCount, formatPercent } from "@/lib/format";

/** What a node carries, as the cells of its row. A figure that was not measured is a dash. */
export function describeLoad(node: Schema<"NodeWithLoad">) {
  const led = node.raft_groups_led > 0 ? `, leads ${formatCount(node.raft_groups_led)}` : "";
  return {
    leaders: formatCount(node.leaders),
    load: formatByteRate(node.load_bytes_per_s),
    disk: formatPercent(node.disk_used_fraction),
    raftGroups: `${formatCount(node.raft_groups)}${led}`,
  };
}
