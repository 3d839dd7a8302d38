// Which records the page shows. All of it is in the URL, so that a link reproduces the view.
import { useSearchParams } from "react-router";
import { useSession } from "@/session/session";

export const MODES = [
  { value: "newest", label: "Newest" },
  { value: "oldest", label: "Oldest" },
  { value: "live", label: "Live" },
] as const;

export interface Filter {
  partition?: number;
  key?: string;
  key_base64?: string;
  contains?: string;
  /** The path of a JSON field, such as `customer.id`. */
  field?: string;
  equals?: string;
}

export interface View extends Filter {
  mode: (typeof MODES)[number]["value"];
  /** An RFC 3339 time. Unused by the live tail. */
  from?: string;
  /** The id of the record to start at, instead of `from`. Only for oldest first. */
  from_id?: string;
  /** The offset of `partition` to start at, instead of `from`. Only for oldest first. */
  offset?: string;
  /** Shows and searches the bytes, even if there is a schema registry. */
  raw?: true;
}

export function useView(): [View, (view: View) => void] {
  const [params, setParams] = useSearchParams();
  const get = (name: keyof View) => params.get(name) ?? undefined;
  const mode = MODES.find(({ value }) => value === get("mode"))?.value ?? "newest";
  const partition = /^\d+$/.test(get("partition") ?? "") ? Number(get("partition")) : undefined;
  return [
    {
      mode,
      from: get("from"),
      from_id: mode === "oldest" && !get("from") ? get("from_id") : undefined,
      partition,
      offset: mode === "oldest" && partition !== undefined && !get("from") ? get("offset") : undefined,
      key: get("key"),
      key_base64: get("key_base64"),
      contains: get("contains"),
      field: get("field"),
      equals: get("field") && get("equals"),
      raw: get("raw") === "true" || undefined,
    },
    (view) =>
      setParams(
        Object.entries(view).filter(([, value]) => value !== undefined),
        { preventScrollReset: true },
      ),
  ];
}

/** The `decode` parameter of the page's reads. */
export function useDecode(): true | undefined {
  const [{ raw }] = useView();
  return (useSession().has_schema_registry && !raw) || undefined;
}

export function isFiltered({ key, key_base64, contains, field }: Filter): boolean {
  return (key ?? key_base64 ?? contains ?? field) !== undefined;
}
