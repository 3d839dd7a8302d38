import { notifications } from "@mantine/notifications";
import { MutationCache, QueryCache, QueryClient } from "@tanstack/react-query";
import { sessionQuery } from "@/session/session";
import { ApiError, hasStatus } from "./client";

declare module "@tanstack/react-query" {
  interface Register {
    /** `manual` keeps an expensive query from being repeated after every mutation. */
    queryMeta: { manual?: boolean };
    /** `success` is shown as a notification. */
    mutationMeta: { success?: string };
  }
}

function endSessionOn401(error: Error) {
  if (hasStatus(error, 401)) queryClient.setQueryData(sessionQuery.queryKey, null);
}

export const queryClient: QueryClient = new QueryClient({
  queryCache: new QueryCache({ onError: endSessionOn401 }),
  mutationCache: new MutationCache({
    onError: endSessionOn401,
    onSuccess(_data, _variables, _result, { meta }) {
      if (meta?.success)
        notifications.show({ message: meta.success, withCloseButton: false, withBorder: true });
      void queryClient.invalidateQueries({ predicate: (query) => !query.meta?.manual });
    },
  }),
  // "always": a browser that calls itself offline can still reach a local broker, and a paused
  // mutation would otherwise run unannounced when the network returns.
  defaultOptions: {
    queries: {
      networkMode: "always",
      staleTime: 1_000,
      refetchOnWindowFocus: (query) => !query.meta?.manual,
      retry: (failures, error) => failures < 1 && error instanceof ApiError && error.status >= 500,
    },
    mutations: { networkMode: "always" },
  },
});
