import { Box, Group, Stack, Text, ThemeIcon, Title } from "@mantine/core";
import { useQueries } from "@tanstack/react-query";
import { CircleHelp, ShieldCheck, TriangleAlert } from "lucide-react";
import type { Schema } from "@/api/client";
import { Link, Message, Notice, Panel, Status } from "@/components";
import { plural } from "@/lib/format";
import { nodePath } from "@/lib/url";
import { isUp, nodeQuery, useCluster, useTier } from "@/pages/cluster/queries";
import { findProblems } from "./problems";

const SHOWN_MAX = 8;

const HEADLINES = {
  good: { title: "The cluster is healthy", Icon: ShieldCheck },
  warn: { title: "The cluster is degraded", Icon: TriangleAlert },
  bad: { title: "The cluster needs attention", Icon: TriangleAlert },
  neutral: { title: "Checking the cluster's health…", Icon: CircleHelp },
};

/** Whether the cluster is healthy, and if not, what is wrong and what to do. */
export function Health() {
  const cluster = useCluster();
  return <Panel query={cluster}>{(data) => <Assessment cluster={data} stale={cluster.isError} />}</Panel>;
}

function Assessment({ cluster, stale }: { cluster: Schema<"Cluster">; stale: boolean }) {
  const { nodes, raft_groups, degraded_groups } = cluster;
  const reports = useQueries({ queries: nodes.map(nodeQuery) });
  const tier = useTier();
  const problems = findProblems(
    cluster,
    reports.flatMap(({ data }) => data ?? []),
    tier.data?.problems,
  );
  // Missing news is not good news.
  const complete = !stale && reports.every((report) => report.isSuccess);
  const worst = problems[0]?.tone;
  const tone = worst && worst !== "info" ? worst : complete ? "good" : "neutral";
  const scope = cluster.leaderless_groups === raft_groups ? "The cluster" : "Part of the cluster";
  const outage = cluster.leaderless_groups > 0 ? `${scope} is unavailable` : undefined;
  const { title, Icon } = HEADLINES[tone];
  return (
    <Stack gap="xs">
      <Group>
        <ThemeIcon size={44} radius="xl" c={`var(--tone-${tone})`} bg={`var(--tone-${tone}-bg)`}>
          <Icon size={22} />
        </ThemeIcon>
        <Box flex="1 1 14rem" role="status">
          <Title order={2} fz={17}>
            {outage ?? title}
          </Title>
          <Text size="sm" c="dimmed">
            {nodesUp(nodes)} · {raft_groups - degraded_groups} of {plural(raft_groups, "Raft group")} in sync
            {tone === "good" && " · no under-replicated segments"}
          </Text>
        </Box>
        {nodes.length <= SHOWN_MAX && (
          <Group gap={6}>
            {nodes
              .toSorted((a, b) => a.name.localeCompare(b.name))
              .map((node) => (
                <Link key={node.id} to={nodePath(node.id)}>
                  <Status tone={stale ? "neutral" : isUp(node) ? "good" : "bad"}>{node.name}</Status>
                </Link>
              ))}
          </Group>
        )}
      </Group>
      {problems.slice(0, SHOWN_MAX).map(({ tone, title, detail, next, to, effects }, index) => (
        <Notice
          key={index}
          tone={tone}
          title={title}
          action={
            <Link to={to} c="inherit" underline="always">
              Details
            </Link>
          }
        >
          {detail && <Message>{detail}</Message>}
          {!!effects?.length && (
            <div>
              <b>Effects:</b> {effects.join(" · ")}
            </div>
          )}
          <div>
            <b>Next:</b> <Message>{next}</Message>
          </div>
        </Notice>
      ))}
      {problems.length > SHOWN_MAX && (
        <Link to="/cluster">and {plural(problems.length - SHOWN_MAX, "more problem")}</Link>
      )}
    </Stack>
  );
}

/** The short form, which the navigation shows on every page. */
export function HealthBadge() {
  const { data, isError } = useCluster();
  if (isError) return <Status tone="neutral">Status unknown</Status>;
  return (
    data && (
      <Link to="/">
        <Status tone={data.nodes.every(isUp) ? "good" : "bad"}>{nodesUp(data.nodes)}</Status>
      </Link>
    )
  );
}

function nodesUp(nodes: Schema<"Node">[]): string {
  return `${nodes.filter(isUp).length} of ${plural(nodes.length, "node")} up`;
}
