import { queryOptions, useQuery } from "@tanstack/react-query";
import { api, POLL_MS, unwrap, type Schema } from "@/api/client";

export function useCluster() {
  return useQuery({
    queryKey: ["cluster"],
    queryFn: ({ signal }) => unwrap(api.GET("/api/v1/cluster", { signal })),
    refetchInterval: POLL_MS,
  });
}

export function useTier() {
  return useQuery({
    queryKey: ["tier"],
    queryFn: ({ signal }) => unwrap(api.GET("/api/v1/tier", { signal })),
    refetchInterval: 5_000,
  });
}

/** A node's own report. It is polled slowly, and fetched at once when the node's status changes. */
export function nodeQuery({ id, state, health, connected }: Schema<"Node">) {
  return queryOptions({
    queryKey: ["cluster", "node", id, state, health, connected],
    queryFn: ({ signal }) =>
      unwrap(api.GET("/api/v1/cluster/nodes/{node}", { params: { path: { node: id } }, signal })),
    refetchInterval: 10_000,
  });
}

/** The name of a node, or its id if it is not registered. */
export function nodeName(cluster: Schema<"Cluster"> | undefined, id: string): string {
  return cluster?.nodes.find((node) => node.id === id)?.name ?? id;
}

export function isUp(node: Schema<"Node">): boolean {
  return node.health === "alive" && node.connected;
}
