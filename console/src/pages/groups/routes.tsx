import type { RouteObject } from "react-router";
import { Link, Page } from "@/components";
import { transactionsPath } from "@/lib/url";
import { GroupList } from "./GroupList";
import { GroupPage } from "./GroupPage";
import { TransactionsPage } from "./TransactionsPage";

export const groupRoutes: RouteObject[] = [
  {
    path: "groups",
    element: (
      <Page
        title="Consumer groups"
        description="How far each group is behind, and how long it has until retention deletes unread records."
        actions={<Link to={transactionsPath()}>Open transactions</Link>}
      >
        <GroupList />
      </Page>
    ),
  },
  { path: "groups/detail", element: <GroupPage /> },
  { path: "groups/transactions", element: <TransactionsPage /> },
];
