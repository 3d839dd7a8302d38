import { queryOptions } from "@tanstack/react-query";
import { api, unwrap, type Schema } from "@/api/client";

/** A topic's state, kind and settings. The topic's page polls it for all its tabs. */
export function topicQuery(topic: string) {
  return queryOptions({
    queryKey: ["topic", topic],
    queryFn: ({ signal }) =>
      unwrap(api.GET("/api/v1/topics/{topic}", { params: { path: { topic } }, signal })),
  });
}

export function isCompacted({ settings }: Schema<"TopicDescription">): boolean {
  return !!settings["cleanup.policy"]?.includes("compact");
}
