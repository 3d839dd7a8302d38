import { Code } from "@mantine/core";
import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { Users } from "lucide-react";
import { useState } from "react";
import { useParams } from "react-router";
import { api, POLL_MS, unwrap, type Schema } from "@/api/client";
import { ActionButton, Empty, Incomplete, Pager, Panel, SearchInput } from "@/components";
import { usePaging, useSorting, useUrlState } from "@/lib/url";
import { CreateGroup } from "./dialogs";
import { GroupTable } from "./tables";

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
    async queryFn({ signal }): Promise<Schema<"SortedPage_ConsumerGroup">> {
      if (!topic) return unwrap(api.GET("/api/v1/consumer-groups", { params: { query }, signal }));
      const params = { path: { topic }, query };
      const page = await unwrap(api.GET("/api/v1/topics/{topic}/groups", { params, signal }));
      return { ...page, items: page.items.map((row) => ({ ...row, topics: [row] })) };
    },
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
