import { Group as Row, Text, Title } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { Users } from "lucide-react";
import { useState } from "react";
import { api, POLL_MS, unwrap, type Schema } from "@/api/client";
import {
  ActionButton,
  DataTable,
  Empty,
  Link,
  Notice,
  numberColumn,
  Page,
  Panel,
  Stat,
  Stats,
  Status,
  Verdict,
  type Column,
} from "@/components";
import { formatDuration, formatRate, plural } from "@/lib/format";
import { partitionPath, topicPath, transactionsPath, useUrlState } from "@/lib/url";
import { DeleteGroup, EvictMember, ResetGroup, type GroupPath } from "./dialogs";
import { KeyOrder } from "./KeyOrder";
import { LagCharts } from "./LagCharts";
import { formatLag, headroom, headroomHint, lagColumns, timeLag } from "./lag";
import { NextRecords } from "./NextRecords";
import { ReplayDeadLetters } from "./ReplayDeadLetters";
import { DelayStats, ShareStats } from "./ShareStats";
import { GroupState, TopicTable } from "./tables";
import { growthAdvice, unitOf, type Unit } from "./units";

type Group = Schema<"Group">;

const RANGES_LISTED_MAX = 20;
const SHARE_RESET_HINT = "Use kafka-share-groups.sh --reset-offsets for a share group.";

function useGroup(path: GroupPath) {
  return useQuery({
    queryKey: ["group", path],
    queryFn: ({ signal }) =>
      unwrap(api.GET("/api/v1/topics/{topic}/groups/{group}", { params: { path }, signal })),
    refetchInterval: POLL_MS,
  });
}

const listIds = (ids: number[]) =>
  ids.length <= RANGES_LISTED_MAX ? ids.join(", ") || "None" : `${ids.length} in all`;

const memberColumns = (unit: Unit): Column<Schema<"Member">>[] => [
  {
    header: "Member",
    accessorKey: "member",
    cell({ row }) {
      const { member, kafka } = row.original;
      return (
        <>
          {member}
          {kafka && (
            <Text size="xs" c="dimmed">
              {kafka.client_id}
              {kafka.instance_id && ` · static as ${kafka.instance_id}`}
            </Text>
          )}
        </>
      );
    },
  },
  {
    header: `Assigned ${unit}s`,
    cell({ row }) {
      const { assignment, ranges } = row.original;
      return assignment ? listIds(assignment) : `${ranges} in all`;
    },
  },
  numberColumn("Since last heartbeat", (member) => member.idle_ms, formatDuration),
  { header: "User", cell: ({ row }) => row.original.user ?? "–" },
  { header: "Address", cell: ({ row }) => row.original.address ?? "–" },
  {
    header: "No progress for",
    meta: { vital: true },
    cell({ row }) {
      const { held_ms, blocked } = row.original;
      if (blocked) return <Status tone="warn">{formatDuration(held_ms)}, blocked</Status>;
      return held_ms ? formatDuration(held_ms) : "–";
    },
  },
];

const evictColumn = (unit: Unit): Column<Schema<"Member">> => ({
  header: "Actions",
  cell: ({ row }) => !row.original.kafka && <EvictMember member={row.original.member} unit={unit} />,
});

const kafkaMemberColumns = (unit: Unit) =>
  memberColumns(unit).toSpliced(1, 0, {
    header: "Partitions",
    cell: ({ row }) => (row.original.kafka ? listIds(row.original.kafka.partitions) : "–"),
  });

/** Never green, because a stable group can be far behind. */
function KafkaState({ state }: Schema<"KafkaGroup">) {
  return <Status tone={state === "Stable" || state === "Empty" ? "neutral" : "warn"}>{state}</Status>;
}

function describeKafka({ state, protocol, assignor }: Schema<"KafkaGroup">): string {
  if (state === "Unknown") return "The Kafka coordinator did not answer, so members may be missing.";
  return ["Kafka group", protocol && `${protocol} protocol`, assignor && `${assignor} assignor`]
    .filter(Boolean)
    .join(" · ");
}

function describeKind({ share, kafka }: Group): string | undefined {
  if (share && kafka?.state !== "Unknown") {
    return share.key_order ? "Ordered share group · one record of each key at a time" : "Share group";
  }
  return kafka ? describeKafka(kafka) : undefined;
}

function partitionColumns(topic: string): Column<Schema<"RangeLag">>[] {
  return [
    {
      header: "Partition",
      accessorKey: "partition",
      cell: ({
        row: {
          original: { range },
        },
      }) => <Link to={partitionPath(topic, range)}>Partition {range}</Link>,
    },
    {
      header: "Committed offset",
      meta: { numeric: true },
      cell: ({ row }) => row.original.committed_offset ?? "–",
    },
    { header: "End offset", meta: { numeric: true }, cell: ({ row }) => row.original.end_offset ?? "–" },
  ];
}

function LagTable({ group }: { group: Group }) {
  const { topic, members, ranges } = group;
  const unit = unitOf(group);
  const title = `Lag by ${unit}`;
  const owners = new Map(
    members.flatMap(({ member, assignment }) => (assignment ?? []).map((range) => [range, member])),
  );
  const rangeColumn: Column<Schema<"RangeLag">> = {
    header: "Range",
    accessorKey: "range",
    cell: ({ row }) => (
      <Link to={`${topicPath(topic)}?range=${row.original.range}`}>Range {row.original.range}</Link>
    ),
  };
  const ownerColumn: Column<Schema<"RangeLag">> = {
    header: "Member",
    cell: ({ row }) => owners.get(row.original.range) ?? "–",
  };
  const columns: Column<Schema<"RangeLag">>[] = [
    ...(unit === "partition" ? partitionColumns(topic) : [rangeColumn]),
    ...lagColumns<Schema<"RangeLag">>(),
    ...(group.share ? [] : [ownerColumn]),
  ];
  return (
    <Panel title={title} flush>
      <DataTable
        label={title}
        columns={columns}
        rows={ranges.toSorted((a, b) => b.lag - a.lag)}
        rowId={({ range }) => String(range)}
        pageSize={10}
      />
    </Panel>
  );
}

export function GroupPage() {
  const [topic] = useUrlState("topic");
  const [id] = useUrlState("group");
  const [dialog, setDialog] = useState<"reset" | "delete">();
  const path = { topic, group: id };
  const query = useGroup(path);
  const explanation = useQuery({
    queryKey: ["explain-group", path],
    queryFn: ({ signal }) =>
      unwrap(api.GET("/api/v1/topics/{topic}/groups/{group}/explain", { params: { path }, signal })),
    refetchInterval: POLL_MS,
  });
  const whole = useQuery({
    queryKey: ["consumer-group", id],
    queryFn: ({ signal }) =>
      unwrap(api.GET("/api/v1/consumer-groups/{group}", { params: { path: { group: id } }, signal })),
    refetchInterval: POLL_MS,
  }).data;
  const several = whole?.topics.some((other) => other.topic !== topic);
  const group = query.data;
  const unit = unitOf(group);
  const state = several ? whole?.state : group?.state;
  const button = {
    needs: "operator",
    variant: "default",
    disabledReason: group
      ? group.members.some(({ kafka }) => kafka) && "Stop the group’s Kafka consumers first."
      : "The group has not loaded.",
  } as const;
  const resetReason = group?.share ? SHARE_RESET_HINT : button.disabledReason;
  const Dialog = dialog && { reset: ResetGroup, delete: DeleteGroup }[dialog];
  const actions = (
    <>
      {group?.share && <ReplayDeadLetters group={id} name={group.group} />}
      <ActionButton {...button} disabledReason={resetReason} onClick={() => setDialog("reset")}>
        Reset position
      </ActionButton>
      <ActionButton {...button} onClick={() => setDialog("delete")}>
        {several ? "Delete position" : "Delete group"}
      </ActionButton>
    </>
  );
  return (
    <Page
      title={group?.group ?? whole?.group ?? id}
      crumbs={[
        { label: "Consumer groups", to: "/groups" },
        ...(several ? [] : [{ label: topic, to: topicPath(topic, "groups") }]),
      ]}
      badge={
        <>
          {state && <GroupState state={state} />}
          {group?.kafka && <KafkaState {...group.kafka} />}
        </>
      }
      description={group && describeKind(group)}
      actions={!several && actions}
    >
      {whole && several && (
        <>
          <Panel title={`${plural(whole.topics.length, "topic")} · total lag ${formatLag(whole)}`} flush>
            <TopicTable group={whole} selected={topic} />
          </Panel>
          <Row justify="space-between" mt="sm">
            <Title order={2} size="h4">
              On topic {topic}
            </Title>
            <Row gap="xs">{actions}</Row>
          </Row>
        </>
      )}
      {group && (
        <Stats>
          <Stat
            label="Lag in records"
            value={formatLag(group)}
            hint={group.share?.delay ? "due, but not finished" : "stored, but not committed"}
          />
          <Stat label="Lag in time" value={formatDuration(timeLag(group))} hint="age of the oldest of them" />
          <Stat label="Commit rate" value={formatRate(group.committed_records_per_s)} hint="records" />
          <Stat label="Time until data loss" {...headroom(group)} hint={headroomHint(group)} />
        </Stats>
      )}
      {group?.share && <ShareStats share={group.share} />}
      {group?.share?.delay && <DelayStats delay={group.share.delay} />}
      {group?.share?.key_order && <KeyOrder topic={topic} order={group.share.key_order} />}
      {group && !group.kafka && group.idle_members > 0 && (
        <Notice
          tone="warn"
          title={`More members than ${unit}s: ${plural(group.idle_members, "member")} without work`}
        >
          Each {unit} is read by one member. <Link to={topicPath(topic)}>{growthAdvice(unit)}</Link> until
          there are {group.members.length}.
        </Notice>
      )}
      {group?.state === "blocked" && (
        <Notice
          tone="warn"
          title={`An open transaction withholds up to ${plural(group.withheld_records, "record")}`}
        >
          <Link to={transactionsPath(topic)} underline="always">
            Show the transactions
          </Link>
        </Notice>
      )}
      <Panel title="Diagnosis" query={explanation}>
        {(data) => <Verdict explanation={data} />}
      </Panel>
      {group && <LagTable group={group} />}
      {!query.isPending && !group?.share && (
        <NextRecords key={topic} path={path} unit={unit} disabledReason={button.disabledReason} />
      )}
      {group?.share && group.share.redeliveries + group.share.dead_records_waiting > 0 && (
        <NextRecords key={topic} path={path} unit={unit} isShare />
      )}
      {group && <LagCharts path={path} />}
      <Panel
        title="Members"
        flush
        query={query}
        empty={({ members }) =>
          !members.length && (
            <Empty icon={Users} title="No members">
              The group keeps its position. Consumers that read without a member name are not listed.
            </Empty>
          )
        }
      >
        {({ members, kafka }) => (
          <DataTable
            label="Members"
            columns={[...(kafka ? kafkaMemberColumns : memberColumns)(unit), evictColumn(unit)]}
            rows={members}
            pageSize={10}
          />
        )}
      </Panel>
      {Dialog && group && <Dialog path={path} group={group} onClose={() => setDialog(undefined)} />}
    </Page>
  );
}
