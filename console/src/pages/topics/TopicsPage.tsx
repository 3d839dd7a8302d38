import { Checkbox, Group, NumberInput, Radio, TextInput } from "@mantine/core";
import { keepPreviousData, useMutation, useQuery } from "@tanstack/react-query";
import { Layers, Plus } from "lucide-react";
import { useState } from "react";
import { useNavigate } from "react-router";
import { api, POLL_MS, unwrap, type Schema } from "@/api/client";
import {
  ActionButton,
  Confirm,
  DataTable,
  Empty,
  Incomplete,
  Link,
  numberColumn,
  Page,
  Pager,
  Panel,
  SearchInput,
  sortedBy,
  Sparkline,
  type Column,
} from "@/components";
import { formatByteRate, formatBytes, formatCount, formatDuration, formatRate } from "@/lib/format";
import { topicPath, usePaging, useSorting, useUrlState } from "@/lib/url";
import { useCluster } from "@/pages/cluster/queries";
import { HealthLabel } from "./health";
import { RANGES_MAX } from "./partitioning";
import { MirrorBadge } from "./MirrorStatus";
import { State } from "./State";

type Row = Schema<"MeasuredTopic">;

const TRAFFIC_MINUTES = 5;

function describeRetention({ retention }: Row): string {
  if (!retention) return "–";
  const { max_age_ms, max_bytes, max_range_bytes, min_partition_bytes } = retention;
  const limits = [
    max_age_ms !== null && formatDuration(max_age_ms),
    max_bytes !== null && formatBytes(max_bytes),
    max_range_bytes !== null && `${formatBytes(max_range_bytes)} per range`,
    min_partition_bytes !== null && `at least ${formatBytes(min_partition_bytes)} per partition`,
  ];
  return limits.filter(Boolean).join(" or ") || "Unlimited";
}

/** Each range of a fixed topic is a partition, also once the topic is sealed. */
function describeWidth({ kind, ranges, active_ranges }: Row): string {
  if (kind === "fixed") return formatCount(ranges);
  return active_ranges ? `Elastic (${formatCount(active_ranges)})` : "Elastic";
}

function Condition({ mirror, state, health, kind }: Row) {
  return (
    <Group gap="2px 8px">
      {mirror && <MirrorBadge mirror={mirror} />}
      {state !== "active" && <State state={state} />}
      <HealthLabel health={health} kind={kind} />
    </Group>
  );
}

function RecentTraffic({ topic, traffic }: Row) {
  if (!traffic) return "–";
  const peak = formatByteRate(Math.max(0, ...traffic.bytes_in_per_s));
  return (
    <Link to={topicPath(topic, "traffic")} display="block">
      <Sparkline
        label={`Bytes in, at most ${peak}`}
        values={traffic.bytes_in_per_s}
        capacity={(TRAFFIC_MINUTES * 60_000) / traffic.interval_ms}
      />
    </Link>
  );
}

const columns: Column<Row>[] = [
  {
    header: "Topic",
    cell: ({ row }) => <Link to={topicPath(row.original.topic)}>{row.original.topic}</Link>,
    meta: { sort: "name" },
  },
  {
    header: "Health",
    cell: ({ row }) => <Condition {...row.original} />,
    meta: { sort: "health", vital: true },
  },
  { header: "Partitions", cell: ({ row }) => describeWidth(row.original), meta: { numeric: true } },
  numberColumn("Replicas", (topic) => topic.health?.replication_factor),
  { header: "Retention", cell: ({ row }) => describeRetention(row.original) },
  numberColumn("Groups", (topic) => topic.groups),
  sortedBy(
    "size",
    numberColumn("Size", (topic) => topic.bytes, formatBytes),
  ),
  sortedBy(
    "rate",
    numberColumn("Records in", (topic) => topic.records_per_s, formatRate),
  ),
  sortedBy(
    "byte_rate",
    numberColumn("Bytes in", (topic) => topic.bytes_per_s, formatByteRate),
  ),
  { header: `Last ${TRAFFIC_MINUTES} min`, cell: ({ row }) => <RecentTraffic {...row.original} /> },
];

const tieredColumns = columns.toSpliced(
  -3,
  0,
  numberColumn("Local", (topic) => topic.local_bytes, formatBytes),
  numberColumn("Remote", (topic) => topic.remote_bytes, formatBytes),
  numberColumn("Backup age", (topic) => topic.backup_age_ms, formatDuration),
);

export function TopicsPage() {
  const [search, setSearch] = useUrlState("search");
  const [creating, setCreating] = useState(false);
  const paging = usePaging();
  const sorting = useSorting(["size", "rate", "byte_rate", "mirror", "health"]);
  const { sort, order } = sorting;
  const query = {
    search,
    sort,
    order,
    partial: true,
    after: paging.after,
    limit: paging.limit,
    traffic_minutes: TRAFFIC_MINUTES,
  };
  const topics = useQuery({
    queryKey: ["topics", query],
    queryFn: ({ signal }) => unwrap(api.GET("/api/v1/topics", { params: { query }, signal })),
    placeholderData: keepPreviousData,
    refetchInterval: POLL_MS,
  });
  return (
    <Page
      title="Topics"
      description="A topic keeps the records of each key in order, in fixed partitions or in ranges that split with the load."
      actions={
        <>
          <Link to="/trash">Trash</Link>
          <ActionButton needs="operator" leftSection={<Plus size={16} />} onClick={() => setCreating(true)}>
            Create topic
          </ActionButton>
        </>
      }
    >
      <Panel
        flush
        query={topics}
        actions={<SearchInput label="Search topics" value={search} onChange={setSearch} />}
        empty={({ items, missing }) =>
          !items.length &&
          !missing.vnodes.length &&
          !paging.after && (
            <Empty icon={Layers} title={search ? "No topic has that in its name" : "No topics yet"}>
              {!search && "Create one: fixed for Kafka producers, or elastic for Malachi’s own."}
            </Empty>
          )
        }
      >
        {({ items, next, missing }) => (
          <>
            <Incomplete missing={missing} effect="sizes and rates may be too low" />
            <DataTable
              label="Topics"
              columns={items[0]?.remote_bytes == null ? columns : tieredColumns}
              rows={items}
              rowId={({ topic }) => topic}
              sorting={sorting}
            />
            <Pager paging={paging} next={next} />
          </>
        )}
      </Panel>
      {creating && <CreateTopic onClose={() => setCreating(false)} />}
    </Page>
  );
}

function CreateTopic({ onClose }: { onClose: () => void }) {
  const [topic, setTopic] = useState("");
  const [ranges, setRanges] = useState<string | number>(1);
  const [retention, setRetention] = useState("");
  const cluster = useCluster();
  const hasKafkaPort = cluster.data?.nodes.some((node) => node.kafka);
  const [chosenKind, setKind] = useState<string>();
  const kind = chosenKind ?? (cluster.isPending ? null : hasKafkaPort ? "fixed" : "elastic");
  const fixed = kind !== "elastic";
  const [compact, setCompact] = useState(false);
  const body = {
    topic,
    compact: compact || undefined,
    ...(fixed ? { partitions: Number(ranges) || 1 } : { ranges: Number(ranges) || undefined }),
    retention: retention.trim() || undefined,
  };
  const navigate = useNavigate();
  const create = useMutation({
    mutationFn: () => unwrap(api.POST("/api/v1/topics", { body })),
    onSuccess: (created) => navigate(topicPath(created.topic)),
    meta: { success: "Topic created" },
  });
  return (
    <Confirm
      title="Create a topic"
      confirmLabel="Create"
      mutation={create}
      onConfirm={create.mutate}
      onClose={onClose}
      disabled={!topic || !kind}
    >
      <TextInput
        label="Name"
        description="Letters, digits, dots, underscores and hyphens"
        value={topic}
        onChange={(event) => setTopic(event.target.value)}
        data-autofocus
      />
      <Radio.Group label="Kind" value={kind} onChange={setKind}>
        <Radio
          mt="xs"
          value="fixed"
          label="Fixed, for Kafka producers"
          description="It has a set number of partitions with offsets, as in Kafka, and any client can write to it."
        />
        <Radio
          mt="xs"
          value="elastic"
          label="Elastic, for Malachi’s own producers"
          description="Its ranges split and merge with the load; a Kafka producer would fix it at one partition, or be refused once it has split."
        />
      </Radio.Group>
      <NumberInput
        label={fixed ? "Partitions" : "Initial ranges"}
        description="At least one for each consumer of a group"
        min={1}
        max={RANGES_MAX}
        allowDecimal={false}
        value={ranges}
        onChange={setRanges}
      />
      <TextInput
        label="Retention"
        description={`Such as 12h or 7d.${compact ? " It deletes a key’s last record too." : ""} Needs the admin role`}
        placeholder={compact ? "Unlimited" : "The cluster’s default"}
        value={retention}
        onChange={(event) => setRetention(event.target.value)}
      />
      <Checkbox
        radius="sm"
        label="Compact"
        description="Keep only the last record of each key. Needs the admin role"
        checked={compact}
        onChange={(event) => setCompact(event.target.checked)}
      />
    </Confirm>
  );
}
