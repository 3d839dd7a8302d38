import { useQuery } from "@tanstack/react-query";
import { api, POLL_MS, unwrap } from "@/api/client";
import { Link, listNames, Notice } from "@/components";
import { formatDuration, plural } from "@/lib/format";
import { transactionsPath } from "@/lib/url";

/** Most transactions end sooner, and would only make the notice flicker. */
const AGE_MIN_MS = 2000;

/** Says why the newest records of some partitions are not shown. */
export function Withheld({ topic }: { topic: string }) {
  const { data } = useQuery({
    queryKey: ["withheld", topic],
    queryFn: ({ signal }) =>
      unwrap(api.GET("/api/v1/topics/{topic}/withheld", { params: { path: { topic } }, signal })),
    refetchInterval: POLL_MS,
  });
  const items = data?.items.filter((item) => item.age_ms >= AGE_MIN_MS) ?? [];
  if (!items.length) return null;
  const records = items.reduce((sum, item) => sum + item.records, 0);
  const places = items.map(({ partition, offset }) => `partition ${partition} from offset ${offset}`);
  return (
    <Notice tone="warn" title={`Open transactions withhold up to ${plural(records, "record")}`}>
      Not shown: {listNames(places)}. The oldest has waited for{" "}
      {formatDuration(Math.max(...items.map((item) => item.age_ms)))}.{" "}
      <Link to={transactionsPath(topic)} underline="always">
        Show the transactions
      </Link>
    </Notice>
  );
}
