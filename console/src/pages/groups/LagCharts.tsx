import { SimpleGrid } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { api, POLL_MS, unwrap, type Schema } from "@/api/client";
import { listNames, Panel, TimeChart } from "@/components";
import { formatDuration } from "@/lib/format";
import type { GroupPath } from "./dialogs";
import { timeLag } from "./lag";

const CHARTS = [
  { title: "Records behind", label: "Lag in records", value: ({ lag }: Schema<"LagPoint">) => lag },
  { title: "Time behind", label: "Lag in time", value: timeLag, format: formatDuration },
];

/** A group's lag over time, as the brokers have measured it. */
export function LagCharts({ path }: { path: GroupPath }) {
  const history = useQuery({
    queryKey: ["lag-history", path],
    queryFn: ({ signal }) =>
      unwrap(api.GET("/api/v1/topics/{topic}/groups/{group}/history", { params: { path }, signal })),
    refetchInterval: POLL_MS,
  });
  const absent = history.data?.missing.nodes ?? [];
  const description =
    absent.length > 0 && `Without the samples of ${listNames(absent)}, which did not answer`;
  return (
    <SimpleGrid cols={{ base: 1, md: 2 }}>
      {CHARTS.map(({ title, value, ...chart }) => (
        <Panel key={title} title={title} description={description} query={history}>
          {({ points }) => {
            // Only some measurements read the age, and the others are no gap in its line.
            const known = points.filter((point) => value(point) !== null);
            const series = [{ label: "Lag", values: known.map(value) }];
            return <TimeChart {...chart} times={known.map(({ time_ms }) => time_ms)} series={series} />;
          }}
        </Panel>
      ))}
    </SimpleGrid>
  );
}
