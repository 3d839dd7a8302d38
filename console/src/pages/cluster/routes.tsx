import { Outlet, type RouteObject } from "react-router";
import { Page, TabLinks } from "@/components";
import { Flags } from "./Flags";
import { LiveSettings } from "./LiveSettings";
import { Nodes } from "./Nodes";
import { nodeName, useCluster } from "./queries";
import { Ring } from "./Ring";
import { Settings } from "./Settings";
import { Tier } from "./Tier";
import { Upgrade } from "./Upgrade";

export const CLUSTER_TABS = [
  { label: "Nodes", to: "/cluster", end: true, element: <Nodes /> },
  { label: "Vnodes and Raft groups", to: "/cluster/vnodes", element: <Ring /> },
  { label: "Tiered storage", to: "/cluster/tier", element: <Tier /> },
  { label: "Upgrade", to: "/cluster/upgrade", element: <Upgrade /> },
  { label: "Feature flags", to: "/cluster/flags", element: <Flags /> },
  { label: "Live settings", to: "/cluster/live-settings", element: <LiveSettings /> },
  { label: "Settings", to: "/cluster/settings", element: <Settings /> },
];

export const clusterRoutes: RouteObject[] = [
  { element: <ClusterPage />, children: CLUSTER_TABS.map(({ to, element }) => ({ path: to, element })) },
];

function ClusterPage() {
  const { data } = useCluster();
  return (
    <Page
      title="Cluster"
      description={`As seen by ${data ? nodeName(data, data.reported_by) : "this node"}.`}
    >
      <TabLinks tabs={CLUSTER_TABS} />
      <Outlet />
    </Page>
  );
}
