import { queryOptions } from "@tanstack/react-query";
import { api, POLL_MS, unwrap } from "@/api/client";
import { measure, type MeasuredRange, type Range } from "./model";

interface Sample {
  /** Monotonic milliseconds. */
  at: number;
  ranges: MeasuredRange[];
}

const PAGE_SIZE = 1000;
/** The load is unknown until the second sample, so that one comes early. */
const FIRST_POLL_MS = 700;

/** All ranges of a topic by id, including replaced ones, with their load since the previous poll. */
export function rangesQuery(topic: string) {
  return queryOptions({
    queryKey: ["ranges", topic],
    async queryFn({ client, queryKey, signal }): Promise<Sample> {
      const at = performance.now();
      const ranges: Range[] = [];
      let after: string | undefined;
      do {
        const params = { path: { topic }, query: { all: true, limit: PAGE_SIZE, after } };
        const page = await unwrap(api.GET("/api/v1/topics/{topic}/ranges", { params, signal }));
        ranges.push(...page.items);
        after = page.next ?? undefined;
      } while (after);
      const earlier = client.getQueryData<Sample>(queryKey) ?? { at, ranges: [] };
      return { at, ranges: measure(ranges, earlier.ranges, at - earlier.at) };
    },
    // One page for each interval on average, however large the topic is.
    refetchInterval: ({ state }) =>
      state.dataUpdateCount === 1 && !state.error
        ? FIRST_POLL_MS
        : POLL_MS * Math.ceil((state.data?.ranges.length || 1) / PAGE_SIZE),
  });
}
