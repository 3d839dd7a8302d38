import { Group, SegmentedControl, SimpleGrid, Text, Title } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { api, POLL_MS, unwrap, type Schema } from "@/api/client";
import { Link, listNames, Page, Panel, Stat, Stats, TimeChart } from "@/components";
import { formatByteRate, formatBytes, formatDuration, formatRate } from "@/lib/format";
import { useUrlState } from "@/lib/url";
import { ClientPanel } from "@/pages/clients/ClientPanel";
import { Health } from "./Health";
import { TroubledGroups } from "./TroubledGroups";
import { TroubledMirrors } from "./TroubledMirrors";

type Point = Schema<"MetricsPoint">;
type History = Schema<"MetricsHistory">;

const WINDOWS_MINUTES = ["5", "15", "30"];
const KEPT_MS = 30 * 60_000;

const CHARTS: { title: string; format: (value: number) => string; series: Record<string, keyof Point> }[] = [
  {
    title: "Records",
    format: formatRate,
    series: { Produced: "records_in_per_second", Consumed: "records_out_per_second" },
  },
  {
    title: "Bytes",
    format: formatByteRate,
    series: { Produced: "bytes_in_per_second", Consumed: "bytes_out_per_second" },
  },
  {
    title: "Produce latency",
    format: formatDuration,
    series: { Median: "produce_p50_ms", p99: "produce_p99_ms" },
  },
  {
    title: "Disk writes",
    format: formatByteRate,
    series: { "All replicas": "bytes_flushed_per_second" },
  },
  {
    title: "Disk space",
    format: formatBytes,
    series: { Used: "disk_used_bytes", Capacity: "disk_total_bytes" },
  },
  { title: "Fsync latency", format: formatDuration, series: { Median: "flush_p50_ms", p99: "flush_p99_ms" } },
];

export function OverviewPage() {
  const [wanted, setMinutes] = useUrlState("minutes", "5");
  const minutes = WINDOWS_MINUTES.includes(wanted) ? wanted : "5";
  const history = useHistory();
  const points = latest(history.data?.points ?? [], Number(minutes) * 60_000);
  const absent = history.data?.missing.nodes ?? [];
  const now = history.isError ? undefined : points.at(-1);
  return (
    <Page title="Overview">
      <Health />
      <TroubledMirrors />
      <TroubledGroups />
      <Group justify="space-between">
        <div>
          <Title order={2} fz={17}>
            Cluster activity
          </Title>
          <Text fz={13} c="dimmed">
            Summed over the nodes; latencies are those of the slowest.
            {absent.length > 0 && <b> Without {listNames(absent)}, which did not answer.</b>}
          </Text>
        </div>
        <SegmentedControl
          size="xs"
          aria-label="Period"
          value={minutes}
          onChange={setMinutes}
          data={WINDOWS_MINUTES.map((value) => ({ value, label: `${value} min` }))}
        />
      </Group>
      <Stats>
        <Stat
          label="Records produced"
          value={formatRate(now?.records_in_per_second)}
          hint={formatByteRate(now?.bytes_in_per_second)}
        />
        <Stat
          label="Records consumed"
          value={formatRate(now?.records_out_per_second)}
          hint={formatByteRate(now?.bytes_out_per_second)}
        />
        <Stat
          label="Produce latency, p99"
          value={formatDuration(now?.produce_p99_ms)}
          hint="Until fsynced on a majority"
        />
        <Stat
          label="Disk used"
          value={formatBytes(now?.disk_used_bytes)}
          hint={`of ${formatBytes(now?.disk_total_bytes)}`}
        />
      </Stats>
      <SimpleGrid cols={{ base: 1, md: 2, lg: 3 }}>
        {CHARTS.map(({ title, format, series }) => (
          <Panel key={title} title={title} query={history}>
            <TimeChart
              label={`${title} over time`}
              height={145}
              format={format}
              times={points.map((point) => point.time_ms)}
              series={Object.entries(series).map(([label, field]) => ({
                label,
                values: points.map((point) => point[field]),
              }))}
            />
          </Panel>
        ))}
      </SimpleGrid>
      <ClientPanel
        title="Busiest clients"
        query={{ limit: 3 }}
        actions={<Link to="/clients">All clients</Link>}
      />
    </Page>
  );
}

/** Loads the history once, and after that only the new points. Those of a node that has since failed remain. */
function useHistory() {
  return useQuery({
    queryKey: ["metrics history"],
    refetchInterval: POLL_MS,
    async queryFn({ client, queryKey, signal }): Promise<History> {
      const known = client.getQueryData<History>(queryKey);
      const query = { scope: "cluster", since_ms: known?.points.at(-1)?.time_ms } as const;
      const fresh = await unwrap(api.GET("/api/v1/metrics/history", { params: { query }, signal }));
      const start = fresh.points[0]?.time_ms ?? Infinity;
      const older = known?.points.filter((point) => point.time_ms < start) ?? [];
      return { ...fresh, points: latest([...older, ...fresh.points], KEPT_MS) };
    },
  });
}

/** Measures from the newest point, because the browser's clock may differ from the broker's. */
function latest(points: Point[], spanMs: number): Point[] {
  const end = points.at(-1)?.time_ms ?? 0;
  return points.filter((point) => point.time_ms > end - spanMs);
}
