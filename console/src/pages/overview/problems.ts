import type { Schema } from "@/api/client";
import { listNames } from "@/components/listing";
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
  /** The titles of other problems that follow from this one. */
  effects?: string[];
}

/** A problem of one node. Nodes with the same `cause` share a card. */
interface NodeProblem extends Omit<Problem, "title"> {
  node: string;
  cause: string;
}

/** The used share of a disk from which the console warns. */
export const DISK_WARNING = 0.9;

export function usedShare(disk: Schema<"NodeDisk">): number {
  return disk.total_bytes > 0 ? 1 - disk.free_bytes / disk.total_bytes : 0;
}

const TONES = ["bad", "warn", "info"];

/** Lists one problem for each cause, worst first. `reports` may lack nodes. */
export function findProblems(
  cluster: Schema<"Cluster">,
  reports: Schema<"NodeDetail">[],
  tier: Schema<"TierProblem">[] = [],
): Problem[] {
  const byCause = new Map<string, NodeProblem[]>();
  for (const node of cluster.nodes.toSorted((a, b) => a.name.localeCompare(b.name))) {
    const report = reports.find((report) => report.node.id === node.id);
    for (const problem of ofNode(node, report))
      byCause.set(problem.cause, [...(byCause.get(problem.cause) ?? []), problem]);
  }
  const symptoms = [...ofSegments(reports), ...ofRaftGroups(cluster)];
  const cards: (Problem & NodeProblem)[] = [];
  for (const [cause, alike] of byCause) {
    const card = { ...alike[0]!, title: titleOf(cause, alike), ...(alike.length > 1 && { to: "/cluster" }) };
    (byCause.has("down") && AFTER_OUTAGE.includes(cause) ? symptoms : cards).push(card);
  }
  const root = cards.find(({ cause }) => cause === "down") ?? cards.find(({ tone }) => tone === "bad");
  if (root) root.effects = symptoms.splice(0).map(({ title }) => title);
  // The reporting node repeats what it knows about the nodes that already have a card.
  const isNews = (warning: string) =>
    !WARNINGS.some(([pattern, cause]) => pattern.test(warning) && byCause.has(cause));
  return [
    ...cards,
    ...symptoms,
    ...ofLosses(reports),
    ...ofTier(tier),
    ...ofCluster(cluster, cluster.warnings.filter(isNews)),
  ].sort((a, b) => TONES.indexOf(a.tone) - TONES.indexOf(b.tone));
}

/** Tiered storage has a card of its own. */
const NOT_OF_NODE = ["alive", "object_store_failing", "location_fenced"];

/** Causes that follow from an operator's request. */
const PLANNED = ["joining", "catching_up", "draining", "drained"];

/** What the remaining nodes say about themselves while others are down. */
const AFTER_OUTAGE = ["cut_off", "no_metadata_leader", "no_vnode", "segments_unavailable"];

const WARNINGS = [
  [/no quorum|no majority/, "down"],
  [/^no space on/, "full"],
  [/^the disk of .* is slow/, "slow_disk"],
] as const;

function titleOf(cause: string, alike: NodeProblem[]): string {
  const names = listNames(alike.map(({ node }) => node));
  const is = alike.length === 1 ? "is" : "are";
  if (cause === "down") return `${names} ${is} down`;
  if (cause === "low_space") return `${names} ${is} low on disk space`;
  return `${names}: ${cause.replaceAll("_", " ")}`;
}

function* ofNode(node: Schema<"Node">, report?: Schema<"NodeDetail">): Generator<NodeProblem> {
  const about = { node: node.name, to: nodePath(node.id) };
  const diagnosis = NOT_OF_NODE.includes(report?.explanation.cause ?? "") ? undefined : report?.explanation;
  if (!isUp(node)) {
    const next = diagnosis?.next ?? "check its process, its log and the network";
    yield { ...about, cause: "down", tone: "bad", detail: diagnosis?.detail, next };
  } else if (diagnosis) {
    const { verdict, cause, detail, next } = diagnosis;
    const tone = verdict === "stalled" ? "bad" : PLANNED.includes(cause) ? "info" : "warn";
    yield { ...about, cause, tone, detail, next };
  }
  const disk = report?.disks.find((disk) => usedShare(disk) >= DISK_WARNING);
  if (disk && diagnosis?.cause !== "full") {
    yield {
      ...about,
      cause: "low_space",
      tone: "warn",
      detail: `the ${disk.directory} disk of ${node.name} has ${formatBytes(disk.free_bytes)} free of ${formatBytes(disk.total_bytes)}`,
      next: "shorten retention, grow the volume or add a node",
    };
  }
}

function* ofLosses(reports: Schema<"NodeDetail">[]): Generator<Problem> {
  const facts = reports.flatMap(({ explanation }) => explanation.facts);
  const losses = new Set(facts.filter(([name]) => name === "lost_records").map(([, text]) => text));
  for (const loss of losses) {
    yield {
      tone: "bad",
      title: "Records are lost",
      detail: `${loss}. Kafka consumers stop there`,
      next: "restore a replica, or give the records up with `malachi topic accept-loss TOPIC`",
      to: "/topics",
    };
  }
}

function* ofTier(problems: Schema<"TierProblem">[]): Generator<Problem> {
  const first = problems.find(({ critical }) => critical);
  if (first)
    yield {
      tone: "bad",
      title: "Tiered storage",
      detail: first.detail,
      next: first.fix,
      to: "/cluster/tier",
    };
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

function* ofRaftGroups(cluster: Schema<"Cluster">): Generator<Problem> {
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
}

function* ofCluster(cluster: Schema<"Cluster">, warnings: string[]): Generator<Problem> {
  for (const detail of warnings) {
    if (detail.startsWith("losing ")) {
      yield {
        tone: "warn",
        title: "One zone holds too many voters",
        detail,
        next: "the cluster spreads them by itself. If this stays, run `malachi doctor`",
        to: "/cluster",
      };
      continue;
    }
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
