import { useQuery } from "@tanstack/react-query";
import { useEffect } from "react";
import { useLocation, useNavigate, useParams } from "react-router";
import { Panel } from "@/components";
import { PREFIX } from "@/lib/deployment";
import { topicPath } from "@/lib/url";
import { recordAccessQuery } from "../records/access";
import { topicQuery } from "./topicQuery";

/** Sends a link without a tab to the tab that suits the topic and the user. */
export function FirstTab() {
  const { topic = "" } = useParams();
  const { search } = useLocation();
  const setup = useQuery(topicQuery(topic));
  const access = useQuery(recordAccessQuery(topic));
  const open = (tab: string) => <Redirect to={topicPath(topic, tab) + search} />;
  // Links to a range have no tab, and are in people's bookmarks and tickets.
  const isLinkToRange = new URLSearchParams(search).has("range");
  if (isLinkToRange || setup.data?.kind === "elastic") return open("keyspace");
  if (!setup.data) return <Panel query={setup} />;
  if (access.isPending) return <Panel query={access} />;
  return open(access.data?.consume ? "records" : "partitions");
}

/**
 * Replaces the address, unless the user has left it. The router renders a new address some time after the
 * click, so `Navigate` could still run and undo that click.
 */
function Redirect({ to }: { to: string }) {
  const rendered = useLocation();
  const navigate = useNavigate();
  useEffect(() => {
    if (location.pathname === PREFIX + rendered.pathname) void navigate(to, { replace: true });
  }, [rendered, navigate, to]);
  return null;
}
