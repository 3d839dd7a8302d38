import { Code } from "@mantine/core";
import { keepPreviousData, useQuery } from "@tanstack/react-query";
import type { ColumnDef } from "@tanstack/react-table";
import { Users } from "lucide-react";
import { useState } from "react";
import { useParams } from "react-router";
import { api, POLL_MS, unwrap, type Schema } from "@/api/client";
import {
  ActionButton,
  DataTable,
  Empty,
  Incomplete,
  Link,
  numberColumn,
  Pager,
  Panel,
  SearchInput,
  sortedBy,
  Status,
  type Tone,
} from "@/components";
import { formatRate, humanize } from "@/lib/format";
import { groupPath, topicPath, usePaging, useSorting, useUrlState, type Sorting } from "@/lib/url";
import { CreateGroup } from "./dialogs";
import { lagColumns } from "./lag";

type Row = Schema<"GroupSummary">;

const TONES: Record<Row["state"], Tone> = {
  caught_up: "good",
  progressing: "good",
  falling_behind: "warn",
  stalled: "bad",
  lost_records: "bad",
  unknown: "neutral",
};

const columns: ColumnDef<Row>[] = [
  {
    header: "Group",
    cell: ({ row: { original } }) => (
      <Link to={groupPath(original.topic, original.id)}>{original.group}</Link>
    ),
    meta: { sort: "name" },
  },
  {
    header: "Topic",
    cell: ({ row }) => (
      <Link to={topicPath(row.original.topic)} c="dimmed">
        {row.original.topic}
      </Link>
    ),
  },
  {
    header: "State",
    cell: ({ row: { original } }) => <Status tone={TONES[original.state]}>{humanize(original.state)}</Status>,
    meta: { sort: "state" },
  },
  numberColumn("Members", (group) => group.members),
  sortedBy(
    "rate",
    numberColumn("Commit rate", (group) => group.committed_records_per_s, formatRate),
  ),
  ...lagColumns<Row>(),
];

export function GroupTable(props: { label: string; rows: Row[]; sorting?: Sorting }) {
  return <DataTable {...props} columns={columns} rowId={(row) => `${row.topic}/${row.id}`} />;
}

function CreateButton({ topic }: { topic: string }) {
  const [open, setOpen] = useState(false);
  return (
    <>
      <ActionButton needs="operator" variant="default" onClick={() => setOpen(true)}>
        Create group
      </ActionButton>
      {open && <CreateGroup topic={topic} onClose={() => setOpen(false)} />}
    </>
  );
}

/** The groups of the route's topic, or of the whole cluster if it has none. */
export function GroupList() {
  const { topic } = useParams();
  const [search, setSearch] = useUrlState("search");
  const paging = usePaging();
  const sorting = useSorting(["state", "rate", "lag", "time_lag", "headroom"]);
  const { sort, order } = sorting;
  const query = { search, sort, order, partial: true, after: paging.after, limit: paging.limit };
  const groups = useQuery({
    queryKey: ["groups", topic, query],
    queryFn: ({ signal }) =>
      topic
        ? unwrap(api.GET("/api/v1/topics/{topic}/groups", { params: { path: { topic }, query }, signal }))
        : unwrap(api.GET("/api/v1/groups", { params: { query }, signal })),
    placeholderData: keepPreviousData,
    refetchInterval: POLL_MS,
  });
  return (
    <Panel
      flush
      query={groups}
      actions={
        <>
          <SearchInput
            label={topic ? "Search groups" : "Search groups and topics"}
            value={search}
            onChange={setSearch}
          />
          {topic && <CreateButton topic={topic} />}
        </>
      }
      empty={({ items, missing }) =>
        !items.length &&
        !missing.vnodes.length &&
        !paging.after && (
          <Empty icon={Users} title={search ? "No group matches that" : "No consumer groups yet"}>
            A group appears with its first member or commit. Try{" "}
            <Code>malachi consume {topic ?? "orders"} --group billing</Code>
          </Empty>
        )
      }
    >
      {({ items, next, missing }) => (
        <>
          <Incomplete missing={missing} effect="the state of some groups may be unknown" />
          <GroupTable label="Consumer groups" rows={items} sorting={sorting} />
          <Pager paging={paging} next={next} />
        </>
      )}
    </Panel>
  );
}
