// A topic's health and traffic. Both come from the list of topics, which loads no topic on the broker.

import { queryOptions } from "@tanstack/react-query";
import { api, unwrap, type Schema } from "@/api/client";
import { Link, Notice, Quiet, Status } from "@/components";
import { formatCount, humanize, plural } from "@/lib/format";
import { topicPath } from "@/lib/url";

type Row = Schema<"MeasuredTopic">;

/** The topic's row of the list. A name sorts before all others that start with it. */
export function listedTopicQuery(topic: string, trafficMinutes?: number) {
  const query = { prefix: topic, limit: 1, partial: true, traffic_minutes: trafficMinutes };
  return queryOptions({
    queryKey: ["topics", query],
    queryFn: ({ signal }) => unwrap(api.GET("/api/v1/topics", { params: { query }, signal })),
    select: ({ items, missing }) => ({ row: items.find((item) => item.topic === topic), missing }),
  });
}

/** Only a problem gets a badge. A topic without a report is never shown as healthy. */
export function HealthLabel({ health, kind }: Pick<Row, "health" | "kind">) {
  // The count of an elastic topic includes replaced ranges, and would puzzle beside that of its active ones.
  const label = (count: number, problem: string) =>
    kind === "fixed" ? `${formatCount(count)} ${problem}` : humanize(problem);
  switch (health?.status) {
    case "healthy":
      return <Quiet>Healthy</Quiet>;
    case "offline":
      return <Status tone="bad">{label(health.offline_ranges, "offline")}</Status>;
    case "under_replicated":
      return <Status tone="warn">{label(health.under_replicated_ranges, "under-replicated")}</Status>;
    default:
      return <Status tone="neutral">Unknown</Status>;
  }
}

/** Says what is wrong with a topic's replicas, if anything. `row` is absent if its vnode did not answer. */
export function HealthNotice({ topic, row }: { topic: string; row: Row | undefined }) {
  const health = row?.health;
  if (health?.status === "healthy") return null;
  if (!health || health.status === "unknown") {
    return (
      <Notice tone="neutral" title="The health of this topic is unknown">
        {row && !health
          ? "Topics report their health once the upgrade is finalized."
          : "Its metadata has no leader, this node is cut off, or a node is still checking its replicas."}
      </Notice>
    );
  }
  const unit = row.kind === "fixed" ? "partition" : "range";
  const { offline_ranges: offline, under_replicated_ranges: short } = health;
  const counts = [
    offline > 0 && `${plural(offline, unit)} offline`,
    short > 0 && `${plural(short, unit)} under-replicated`,
  ];
  return (
    <Notice tone={offline > 0 ? "bad" : "warn"} title={counts.filter(Boolean).join(", ")}>
      {offline > 0
        ? "Too many replicas are down to accept writes, or to serve every record, or records are lost. "
        : "A replica is down, behind or missing. "}
      {row.kind === "elastic" && "Ranges that a split or merge has replaced count too. "}
      <Link to={topicPath(topic, "segments")} underline="always">
        See which replicas
      </Link>
    </Notice>
  );
}
