import { Switch } from "@mantine/core";
import { Outlet, useParams, type RouteObject } from "react-router";
import { Page, SearchInput, TabLinks } from "@/components";
import { useUrlState } from "@/lib/url";
import { ClientPanel } from "./ClientPanel";
import { Quotas } from "./Quotas";

export const CLIENT_TABS = [
  { label: "Traffic", to: "/clients", end: true, element: <Traffic /> },
  { label: "Quotas", to: "/clients/quotas", element: <Quotas /> },
];

export const clientRoutes: RouteObject[] = [
  {
    element: (
      <Page title="Clients" description="Who uses the cluster, on all nodes and protocols.">
        <TabLinks tabs={CLIENT_TABS} />
        <Outlet />
      </Page>
    ),
    children: CLIENT_TABS.map(({ to, element }) => ({ path: to, element })),
  },
];

/** The clients of the cluster, or of the topic in the URL. */
export function Traffic() {
  const { topic } = useParams();
  const [search, setSearch] = useUrlState("search");
  const [byUser, setByUser] = useUrlState("by_user");
  const [sort, setSort] = useUrlState("sort", "load");
  return (
    <ClientPanel
      title={topic ? "Producers and consumers" : "Largest clients"}
      description={
        topic
          ? "Those that have this among their busiest topics. The rates cover all their topics."
          : `Over the last 10 seconds${sort === "load" ? ", by bytes and requests together" : ""}.`
      }
      query={{ limit: 50, topic, search: search || undefined, by_user: !!byUser, sort }}
      sorting={{ sort, order: "desc", toggle: (next) => setSort(next === sort ? null : next) }}
      actions={
        <>
          <Switch
            label="Sum by user"
            mr="xs"
            checked={!!byUser}
            onChange={(event) => setByUser(event.target.checked ? "true" : null)}
          />
          <SearchInput label="Search clients" value={search} onChange={setSearch} />
        </>
      }
    />
  );
}
