import type { Schema } from "@/api/client";
import { formatBytes, plural } from "@/lib/format";
import { nodePath } from "@/lib/url";
import { isUp } from "@/pages/cluster/queries";

/** Something that is wrong or in progress, what to do about it, and the page with the details. */
export interface Problem {
  tone: "bad" | "warn" | "info";
  title: string;
  detail?: string;
  next: string;
  to: string;
}

/** The used share of a disk from which the console warns. */
export const DISK_WARNING = 0.9;

export function usedShare(disk: Schema<"NodeDisk">): number {
  return disk.total_bytes > 0 ? 1 - disk.free_bytes / disk.total_bytes : 0;
}

const TONES = ["bad", "warn", "info"];

/** Lists the problems, worst first. `reports` may lack nodes. */
export function findProblems(cluster: Schema<"Cluster">, reports: Schema<"NodeDetail">[]): Problem[] {
  return [
    ...cluster.nodes.flatMap((node) => [
      ...ofNode(
        node,
        reports.find((report) => report.node.id === node.id),
      ),
    ]),
    ...ofSegments(reports),
    ...ofMetadata(cluster),
  ].sort((a, b) => TONES.indexOf(a.tone) - TONES.indexOf(b.tone));
}

/** Causes that follow from an operator's request. */
const PLANNED = ["joining", "catching_up", "draining", "drained"];

function* ofNode(node: Schema<"Node">, report?: Schema<"NodeDetail">): Generator<Problem> {
  const to = nodePath(node.id);
  const diagnosis = report?.explanation.cause === "alive" ? undefined : report?.explanation;
  if (!isUp(node)) {
    const next = diagnosis?.next ?? "check its process, its log and the network";
    yield { tone: "bad", title: `${node.name} is down`, detail: diagnosis?.detail, next, to };
  } else if (diagnosis) {
    const { verdict, cause, detail, next } = diagnosis;
    const tone = verdict === "stalled" ? "bad" : PLANNED.includes(cause) ? "info" : "warn";
    yield { tone, title: `${node.name}: ${cause.replaceAll("_", " ")}`, detail, next, to };
  }
  const disk = report?.disks.find((disk) => usedShare(disk) >= DISK_WARNING);
  if (disk) {
    yield {
      tone: "warn",
      title: `${node.name} is low on disk space`,
      detail: `its ${disk.directory} disk has ${formatBytes(disk.free_bytes)} free of ${formatBytes(disk.total_bytes)}`,
      next: "shorten retention, grow the volume or add a node",
      to,
    };
  }
}

function* ofSegments(reports: Schema<"NodeDetail">[]): Generator<Problem> {
  const unavailable = reports.reduce((sum, report) => sum + (report.segments_unavailable ?? 0), 0);
  if (unavailable > 0) {
    yield {
      tone: "bad",
      title: plural(unavailable, "unavailable segment"),
      detail: "consumers cannot read these records",
      next: "start the nodes that are down. If all are up, check the replicas with `malachi segment ls TOPIC`",
      to: "/topics",
    };
  }
  const underReplicated = reports.reduce((sum, report) => sum + (report.segments_under_replicated ?? 0), 0);
  if (underReplicated > 0) {
    yield {
      tone: "warn",
      title: plural(underReplicated, "under-replicated segment"),
      detail: "this counts sealed segments. Active ones also have fewer replicas while too few nodes are up",
      next: "do not stop another node. The cluster rebuilds the replicas by itself once enough nodes are up",
      to: "/cluster",
    };
  }
}

function* ofMetadata(cluster: Schema<"Cluster">): Generator<Problem> {
  const to = "/cluster/vnodes";
  if (cluster.leaderless_groups > 0) {
    yield {
      tone: "bad",
      title: `${plural(cluster.leaderless_groups, "Raft group")} without a leader`,
      detail: "the affected topics cannot roll segments, fail over or commit positions",
      next: "an election takes seconds. If this lasts, bring back a majority of the members",
      to,
    };
  }
  if (cluster.degraded_groups > 0) {
    yield {
      tone: "warn",
      title: plural(cluster.degraded_groups, "degraded Raft group"),
      detail: cluster.degraded[0],
      next: "start any member that is down; it catches up by itself",
      to,
    };
  }
  for (const detail of cluster.warnings) {
    yield {
      tone: "warn",
      title: "This node reports a problem",
      detail,
      next: "open its diagnosis, and compare with the console of another node",
      to: nodePath(cluster.reported_by),
    };
  }
  if (cluster.unregistered.length > 0) {
    yield {
      tone: "info",
      title: plural(cluster.unregistered.length, "unregistered peer"),
      detail: `connected, but not in the cluster: ${cluster.unregistered.join(", ")}`,
      next: "a new node joins by itself. Stop one that was removed, and rename one with a duplicate name",
      to: "/cluster",
    };
  }
}
