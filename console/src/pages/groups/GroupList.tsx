import { Code } from "@mantine/core";
import { keepPreviousData, useQuery } from "@tanstack/react-query";
import type { ColumnDef } from "@tanstack/react-table";
import { Users } from "lucide-react";
import { useState } from "react";
import { useParams } from "react-router";
import { api, POLL_MS, unwrap, type Schema } from "@/api/client";
import { ActionButton, DataTable, Empty, Link, numberColumn, Pager, Panel, SearchInput } from "@/components";
import { formatRate } from "@/lib/format";
import { groupPath, topicPath, usePaging, useUrlState } from "@/lib/url";
import { CreateGroup } from "./dialogs";
import { lagColumns } from "./lag";

type Row = Schema<"GroupSummary">;

const columns: ColumnDef<Row>[] = [
  {
    header: "Group",
    cell: ({ row: { original } }) => (
      <Link to={groupPath(original.topic, original.id)}>{original.group}</Link>
    ),
  },
  {
    header: "Topic",
    cell: ({ row }) => (
      <Link to={topicPath(row.original.topic)} c="dimmed">
        {row.original.topic}
      </Link>
    ),
  },
  numberColumn("Members", (group) => group.members),
  numberColumn("Commit rate", (group) => group.committed_records_per_s, formatRate),
  ...lagColumns<Row>(),
];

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
  const [prefix, setPrefix] = useUrlState("prefix");
  const paging = usePaging();
  const query = { after: paging.after, limit: paging.limit };
  const groups = useQuery({
    queryKey: ["groups", topic, prefix, query],
    queryFn: ({ signal }) =>
      topic
        ? unwrap(api.GET("/api/v1/topics/{topic}/groups", { params: { path: { topic }, query }, signal }))
        : unwrap(api.GET("/api/v1/groups", { params: { query: { ...query, prefix } }, signal })),
    placeholderData: keepPreviousData,
    // Each row makes the broker read a record.
    refetchInterval: 2 * POLL_MS,
  });
  return (
    <Panel
      flush
      query={groups}
      actions={
        topic ? (
          <CreateButton topic={topic} />
        ) : (
          <SearchInput label="Filter by topic prefix" value={prefix} onChange={setPrefix} />
        )
      }
      empty={({ items, next }) =>
        !items.length &&
        !next &&
        !paging.after && (
          <Empty icon={Users} title={prefix ? "No groups on those topics" : "No consumer groups yet"}>
            A group appears with its first commit. Try{" "}
            <Code>malachi consume {topic ?? "orders"} --group billing</Code>
          </Empty>
        )
      }
    >
      {({ items, next }) => (
        <>
          <DataTable
            label="Consumer groups"
            columns={columns}
            rows={items}
            rowId={(row) => `${row.topic}/${row.id}`}
          />
          <Pager paging={paging} next={next} />
        </>
      )}
    </Panel>
  );
}
