import { useCallback, useState } from "react";
import { useNavigate, useSearchParams } from "react-router";
import { PREFIX } from "./deployment";

/**
 * State in the query string, so that a link reproduces the view. The fallback is left out of the URL.
 * A change returns a paged list to its first page.
 */
export function useUrlState(name: string, fallback = ""): [string, (value: string | null) => void] {
  const [params] = useSearchParams();
  const navigate = useNavigate();
  const set = useCallback(
    (value: string | null) => {
      // Not `params`: two updates in one event would overwrite each other.
      const next = new URLSearchParams(location.search);
      next.delete("after");
      if (value === null || value === fallback) next.delete(name);
      else next.set(name, value);
      void navigate(
        { pathname: location.pathname.slice(PREFIX.length) || "/", search: next.toString() },
        { replace: true, preventScrollReset: true },
      );
    },
    [name, fallback, navigate],
  );
  return [params.get(name) ?? fallback, set];
}

export interface Paging {
  /** The `after` parameter of the list request; undefined on the first page. */
  after: string | undefined;
  limit: number;
  /** False on a page that was opened by a link, because the API pages only forwards. */
  knowsPrevious: boolean;
  /** Goes to the previous page if it is known, and otherwise to the first. */
  back: () => void;
  forward: (next: string) => void;
}

/** The position in a list that the broker pages. Give a second list on the same screen another `name`. */
export function usePaging(limit = 25, name = "after"): Paging {
  const [after, setAfter] = useUrlState(name);
  const [previous] = useState(() => new Map<string, string>());
  return {
    after: after || undefined,
    limit,
    knowsPrevious: !after || previous.has(after),
    back: () => setAfter(previous.get(after) ?? null),
    forward(next) {
      if (next !== after) previous.set(next, after);
      setAfter(next);
    },
  };
}

export interface Sorting<Sort extends string = string> {
  sort: Sort;
  order: "asc" | "desc";
  /** Sorts by another column, or reverses the order of the current one. */
  toggle: (sort: string) => void;
}

/** The order of a list that the broker sorts. A column starts with what is first or worst. */
export function useSorting<Sort extends string>(sorts: readonly Sort[]): Sorting<Sort | "name"> {
  const [value, setValue] = useUrlState("sort", "name");
  const sort = sorts.find((sort) => [sort, `-${sort}`].includes(value)) ?? "name";
  const reversed = value === `-${sort}`;
  return {
    sort,
    order: ["name", "headroom"].includes(sort) === reversed ? "desc" : "asc",
    toggle: (next) => setValue(next === sort && !reversed ? `-${next}` : next),
  };
}

/** A name is never the last segment: the broker takes a last segment with a dot for a file. */
export function topicPath(topic: string, tab = ""): string {
  return `/topics/${encodeURIComponent(topic)}/${tab}`;
}

/** Opens the record over the topic's list of records. */
export function recordPath(topic: string, record: string): string {
  return `${topicPath(topic, "records")}?${new URLSearchParams({ record })}`;
}

/** Opens the record at a partition and offset. An offset is text, because a number would round it. */
export function offsetPath(topic: string, partition: number, offset: string): string {
  return `${topicPath(topic, "records")}?at=${partition}:${offset}`;
}

/** Lists one partition: its newest records, or those from `offset` on. */
export function partitionPath(topic: string, partition: number, offset?: string): string {
  return `${topicPath(topic, "records")}?partition=${partition}${offset ? `&mode=oldest&offset=${offset}` : ""}`;
}

/** A group name can be any text, including "..", which no path segment can hold. */
export function groupPath(topic: string, group: string): string {
  return `/groups/detail?${new URLSearchParams({ topic, group })}`;
}

export function nodePath(node: string): string {
  return `/cluster?${new URLSearchParams({ node })}`;
}

export function transactionsPath(topic?: string): string {
  return `/groups/transactions${topic ? `?${new URLSearchParams({ topic })}` : ""}`;
}
