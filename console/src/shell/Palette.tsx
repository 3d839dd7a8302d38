import { Kbd } from "@mantine/core";
import { useDebouncedValue } from "@mantine/hooks";
import { Spotlight, type SpotlightActionData } from "@mantine/spotlight";
import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { KeyRound, Layers, Search, Server, type LucideIcon } from "lucide-react";
import { useState } from "react";
import { useNavigate } from "react-router";
import { api, unwrap } from "@/api/client";
import { nodePath, topicPath } from "@/lib/url";
import { ACCESS_TABS } from "@/pages/access/routes";
import { useCluster } from "@/pages/cluster/queries";
import { CLUSTER_TABS } from "@/pages/cluster/routes";
import { SECTIONS } from "./navigation";

/** The command palette: jumps to a page, a topic or a node. */
export function Palette() {
  const navigate = useNavigate();
  const [text, setText] = useState("");
  const [prefix] = useDebouncedValue(text.trim(), 100);
  const nodes = useCluster().data?.nodes ?? [];
  const topics = useQuery({
    queryKey: ["palette", prefix],
    queryFn: ({ signal }) =>
      unwrap(api.GET("/api/v1/topics", { params: { query: { prefix, limit: 8 } }, signal })),
    enabled: prefix !== "",
    placeholderData: keepPreviousData,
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
    ...CLUSTER_TABS.map(({ label, to }) => link(label, to, Server)),
    ...ACCESS_TABS.map(({ label, to }) => link(label, to, KeyRound)),
  ];
  const actions = [
    { group: "Pages", actions: pages },
    {
      group: "Topics",
      actions: topics.data?.items.map(({ topic }) => link(topic, topicPath(topic), Layers)) ?? [],
    },
    { group: "Nodes", actions: nodes.map(({ id, name }) => link(name, nodePath(id), Server)) },
  ];
  return (
    <Spotlight
      actions={actions}
      limit={12}
      query={text}
      onQueryChange={setText}
      tagsToIgnore={[]}
      // The hidden title names the dialog for screen readers.
      title="Go to"
      styles={{ header: { display: "none" } }}
      overlayProps={{ backgroundOpacity: 0.45 }}
      nothingFound={
        topics.isFetching ? "Searching…" : "Nothing found. Topics match by the start of their name."
      }
      searchProps={{
        "aria-label": "Go to",
        placeholder: "Go to a topic, node or page",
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
