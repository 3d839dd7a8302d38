import { Kbd } from "@mantine/core";
import { useDebouncedValue } from "@mantine/hooks";
import { Spotlight, type SpotlightActionData } from "@mantine/spotlight";
import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { KeyRound, Layers, Search, Plug, Server, Users, type LucideIcon } from "lucide-react";
import { useState } from "react";
import { useNavigate } from "react-router";
import { api, unwrap } from "@/api/client";
import { listNames } from "@/components";
import { nodePath, topicPath } from "@/lib/url";
import { ACCESS_TABS } from "@/pages/access/routes";
import { useCluster } from "@/pages/cluster/queries";
import { CLIENT_TABS } from "@/pages/clients/routes";
import { CLUSTER_TABS } from "@/pages/cluster/routes";
import { pathOf } from "@/pages/groups/tables";
import { SECTIONS } from "./navigation";

/** The command palette: jumps to a page, a topic, a consumer group or a node. */
export function Palette() {
  const navigate = useNavigate();
  const [text, setText] = useState("");
  const [search] = useDebouncedValue(text.trim(), 100);
  const nodes = useCluster().data?.nodes ?? [];
  const params = { query: { search, limit: 6, partial: true } };
  const options = { enabled: search !== "", placeholderData: keepPreviousData };
  const topics = useQuery({
    queryKey: ["palette", "topics", search],
    queryFn: ({ signal }) => unwrap(api.GET("/api/v1/topics", { params, signal })),
    ...options,
  });
  const groups = useQuery({
    queryKey: ["palette", "groups", search],
    queryFn: ({ signal }) => unwrap(api.GET("/api/v1/consumer-groups", { params, signal })),
    ...options,
  });

  const link = (label: string, to: string, Icon: LucideIcon): SpotlightActionData => ({
    id: `${label} ${to}`,
    label,
    leftSection: <Icon size={16} />,
    onClick: () => void navigate(to),
  });
  const pages = [
    ...SECTIONS.map(({ label, to, icon, key }) => ({
      ...link(label, to, icon),
      rightSection: <Kbd size="xs">g {key}</Kbd>,
    })),
    ...CLIENT_TABS.map(({ label, to }) => link(label, to, Plug)),
    ...CLUSTER_TABS.map(({ label, to }) => link(label, to, Server)),
    ...ACCESS_TABS.map(({ label, to }) => link(label, to, KeyRound)),
  ];
  const actions = [
    { group: "Pages", actions: pages },
    {
      group: "Topics",
      actions: topics.data?.items.map(({ topic }) => link(topic, topicPath(topic), Layers)) ?? [],
    },
    {
      group: "Consumer groups",
      actions:
        groups.data?.items.map((group) => ({
          ...link(group.group, pathOf(group), Users),
          description: listNames(group.topics.map(({ topic }) => topic)),
        })) ?? [],
    },
    { group: "Nodes", actions: nodes.map(({ id, name }) => link(name, nodePath(id), Server)) },
  ];
  return (
    <Spotlight
      actions={actions}
      limit={14}
      query={text}
      onQueryChange={setText}
      tagsToIgnore={[]}
      // The hidden title names the dialog for screen readers.
      title="Go to"
      styles={{ header: { display: "none" } }}
      overlayProps={{ backgroundOpacity: 0.45 }}
      nothingFound={topics.isFetching || groups.isFetching ? "Searching…" : "Nothing found."}
      searchProps={{
        "aria-label": "Go to",
        placeholder: "Go to a topic, group, node or page",
        leftSection: <Search size={18} />,
        onKeyDown({ key, currentTarget }) {
          // Spotlight selects nothing among results that arrive after the last keystroke.
          const dialog = currentTarget.closest("[role=dialog]");
          if (key === "Enter" && !dialog?.querySelector("[data-selected]"))
            dialog?.querySelector<HTMLElement>("[data-action]")?.click();
        },
      }}
    />
  );
}
