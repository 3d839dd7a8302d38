import { useQuery } from "@tanstack/react-query";
import { api, POLL_MS, unwrap } from "@/api/client";
import { Link, Panel, Status } from "@/components";
import { plural } from "@/lib/format";
import { GroupTable } from "@/pages/groups/tables";

const query = { in_trouble: true, sort: "state", limit: 5, partial: true } as const;

/** The groups that have lost records, are stalled or blocked, or fall behind, worst first. */
export function TroubledGroups() {
  const groups = useQuery({
    queryKey: ["groups", query],
    queryFn: ({ signal }) => unwrap(api.GET("/api/v1/consumer-groups", { params: { query }, signal })),
    refetchInterval: POLL_MS,
  });
  const { total, missing } = groups.data ?? {};
  const complete = !groups.isError && !missing?.nodes.length && !missing?.vnodes.length;
  const summary = total ? (
    <Link to="/groups?sort=state" c="var(--tone-bad)" underline="always">
      {plural(total, "group")} in trouble
    </Link>
  ) : complete ? (
    <Status tone="good">No group is stalled, blocked, falling behind or losing records</Status>
  ) : (
    <Status tone="neutral">No trouble in the part of the cluster that answered</Status>
  );
  return (
    <Panel flush title="Consumer groups" query={groups} actions={groups.data && summary}>
      {({ items }) => items.length > 0 && <GroupTable label="Groups in trouble" rows={items} />}
    </Panel>
  );
}
