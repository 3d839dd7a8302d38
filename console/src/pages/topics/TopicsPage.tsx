import { TextInput } from "@mantine/core";
import { keepPreviousData, useMutation, useQuery } from "@tanstack/react-query";
import type { ColumnDef } from "@tanstack/react-table";
import { Layers, Plus } from "lucide-react";
import { useState } from "react";
import { useNavigate } from "react-router";
import { api, POLL_MS, unwrap, type Schema } from "@/api/client";
import {
  ActionButton,
  Confirm,
  DataTable,
  Empty,
  Link,
  numberColumn,
  Page,
  Pager,
  Panel,
  SearchInput,
} from "@/components";
import { formatBytes } from "@/lib/format";
import { topicPath, usePaging, useUrlState } from "@/lib/url";
import { State } from "./State";

const columns: ColumnDef<Schema<"Topic">>[] = [
  {
    header: "Topic",
    cell: ({ row }) => <Link to={topicPath(row.original.topic)}>{row.original.topic}</Link>,
  },
  { header: "State", cell: ({ row }) => <State state={row.original.state} /> },
  numberColumn("Active ranges", (topic) => topic.active_ranges),
  numberColumn("Segments", (topic) => topic.segments),
  numberColumn("Size of sealed segments", (topic) => topic.sealed_bytes, formatBytes),
  numberColumn("Consumer groups", (topic) => topic.groups),
];

export function TopicsPage() {
  const [prefix, setPrefix] = useUrlState("prefix");
  const [creating, setCreating] = useState(false);
  const paging = usePaging();
  const query = { prefix, after: paging.after, limit: paging.limit };
  const topics = useQuery({
    queryKey: ["topics", query],
    queryFn: ({ signal }) => unwrap(api.GET("/api/v1/topics", { params: { query }, signal })),
    placeholderData: keepPreviousData,
    refetchInterval: POLL_MS,
  });
  return (
    <Page
      title="Topics"
      description="A topic keeps the records of each key in order, and splits into ranges as its load grows."
      actions={
        <ActionButton needs="operator" leftSection={<Plus size={16} />} onClick={() => setCreating(true)}>
          Create topic
        </ActionButton>
      }
    >
      <Panel
        flush
        query={topics}
        actions={<SearchInput label="Filter by prefix" value={prefix} onChange={setPrefix} />}
        empty={({ items, next }) =>
          !items.length &&
          !next &&
          !paging.after && (
            <Empty icon={Layers} title={prefix ? "No topic starts with that" : "No topics yet"}>
              {prefix
                ? "Names are case-sensitive."
                : "Create one. It needs only a name, not a partition count."}
            </Empty>
          )
        }
      >
        {({ items, next }) => (
          <>
            <DataTable label="Topics" columns={columns} rows={items} rowId={({ topic }) => topic} />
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
  const navigate = useNavigate();
  const create = useMutation({
    mutationFn: () => unwrap(api.POST("/api/v1/topics", { body: { topic } })),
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
      disabled={!topic}
    >
      <TextInput
        label="Name"
        description="Letters, digits, dots, underscores and hyphens"
        value={topic}
        onChange={(event) => setTopic(event.target.value)}
        data-autofocus
      />
      The topic starts with one range and the cluster’s default retention.
    </Confirm>
  );
}
