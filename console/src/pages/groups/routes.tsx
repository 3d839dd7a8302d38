import type { RouteObject } from "react-router";
import { Page } from "@/components";
import { GroupList } from "./GroupList";
import { GroupPage } from "./GroupPage";

export const groupRoutes: RouteObject[] = [
  {
    path: "groups",
    element: (
      <Page
        title="Consumer groups"
        description="How far each group is behind, and how long it has until retention deletes unread records."
      >
        <GroupList />
      </Page>
    ),
  },
  { path: "groups/detail", element: <GroupPage /> },
];
