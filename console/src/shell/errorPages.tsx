import { Compass } from "lucide-react";
import { useRouteError } from "react-router";
import { Empty, ErrorNotice, Link, Page, Panel } from "@/components";

export function NotFound() {
  return (
    <Page title="Page not found">
      <Panel>
        <Empty
          icon={Compass}
          title="There is nothing at this address"
          action={<Link to="/">Go to the overview</Link>}
        >
          Check the link, or press Ctrl+K to search.
        </Empty>
      </Panel>
    </Page>
  );
}

export function PageError() {
  return (
    <Page title="Something went wrong">
      <ErrorNotice
        title="This page could not be shown"
        error={useRouteError()}
        onRetry={() => location.reload()}
      />
    </Page>
  );
}
