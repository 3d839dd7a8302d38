import { useQuery } from "@tanstack/react-query";
import { api, unwrap } from "@/api/client";
import { Link, Notice } from "@/components";

/** The request sorts all topics, and mirrors report only every 15 seconds. */
const POLL_MS = 30_000;
const query = { sort: "mirror", limit: 3, partial: true } as const;

/** A standby can be healthy in itself, and yet no longer follow its source. */
export function TroubledMirrors() {
  const { data } = useQuery({
    queryKey: ["topics", query],
    queryFn: ({ signal }) => unwrap(api.GET("/api/v1/topics", { params: { query }, signal })),
    refetchInterval: POLL_MS,
  });
  const worst = data?.items.filter(({ mirror }) => mirror?.stopped || mirror?.behind) ?? [];
  if (worst.length === 0) return null;
  const hasStopped = worst.some(({ mirror }) => mirror?.stopped);
  return (
    <Notice
      tone={hasStopped ? "bad" : "warn"}
      title={hasStopped ? "A mirror has stopped" : "A mirror is behind"}
    >
      Most affected: {worst.map(({ topic }) => topic).join(", ")}.{" "}
      <Link to="/topics?sort=mirror" c="inherit" underline="always">
        Show the mirrors
      </Link>
    </Notice>
  );
}
