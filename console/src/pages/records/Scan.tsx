import { Button, Loader } from "@mantine/core";
import { ChevronLeft, ChevronRight, Search, SearchX } from "lucide-react";
import { useEffect, useEffectEvent, useState } from "react";
import { api, unwrap, type Schema } from "@/api/client";
import { Empty, Panel } from "@/components";
import { plural } from "@/lib/format";
import { ExportButton } from "./ExportButton";
import { describeScan, RecordList } from "./RecordList";
import { addPage, isTooLarge, NO_RESULTS } from "./results";
import { isFiltered, type Filter } from "./view";

const PAGE_ROWS = 50;

interface Props {
  topic: string;
  query: Schema<"RecordQuery"> & Filter;
}

/** Fills one page of the table with as many requests as it takes. The broker bounds the work of each. */
function useScan({ topic, query }: Props) {
  // `starts` has the cursor of each page after the first, up to the current one.
  const pageAt = (starts: string[]) => ({ starts, cursor: starts.at(-1), results: NO_RESULTS });
  const [state, setState] = useState(pageAt([]));
  const [stop, setStop] = useState<{ error?: unknown }>();
  const { starts, cursor, results } = state;
  const isComplete = !results.more || results.rows.length >= PAGE_ROWS || isTooLarge(results.rows);
  const isRunning = !isComplete && !stop;

  const read = useEffectEvent(async (signal: AbortSignal) => {
    try {
      const body = { ...query, cursor, limit: PAGE_ROWS - results.rows.length };
      const page = await unwrap(
        api.POST("/api/v1/topics/{topic}/records/search", { params: { path: { topic } }, body, signal }),
      );
      if (!signal.aborted) setState({ starts, cursor: page.cursor, results: addPage(results, page) });
    } catch (error) {
      if (!signal.aborted) setStop({ error });
    }
  });
  useEffect(() => {
    const request = new AbortController();
    if (isRunning) void read(request.signal);
    return () => request.abort();
  }, [isRunning, state]);

  const turnTo = (starts: string[]) => () => {
    setStop(undefined);
    setState(pageAt(starts));
  };
  return {
    results,
    isRunning,
    isComplete,
    page: starts.length + 1,
    error: stop?.error,
    cancel: () => setStop({}),
    resume: () => setStop(undefined),
    previous: starts.length > 0 ? turnTo(starts.slice(0, -1)) : undefined,
    next: isComplete && results.more && cursor ? turnTo([...starts, cursor]) : undefined,
  };
}

/** Stored records in time order. Remount it to change the query. */
export function Scan(props: Props) {
  const { results, isRunning, isComplete, page, error, cancel, resume, previous, next } = useScan(props);
  const isNewest = props.query.order === "newest";
  const filtered = isFiltered(props.query);
  const scope = props.query.partition === undefined ? "topic" : "partition";
  const summary = [
    page > 1 && `Page ${page}`,
    props.query.from_id && `From record ${props.query.from_id}`,
    props.query.offset && `From offset ${props.query.offset}`,
    plural(results.rows.length, filtered ? "matching record" : "record"),
    filtered && describeScan(results),
    !results.more && `reached the ${isNewest ? "start" : "end"} of the ${scope}`,
    !isComplete && !isRunning && "stopped",
  ];

  function empty() {
    if (isRunning) return <Empty title={filtered ? "Searching…" : "Reading…"} icon={Search} />;
    if (!isComplete)
      return (
        <Empty title="Nothing found so far" icon={SearchX}>
          Continue to scan the rest of the topic.
        </Empty>
      );
    if (page > 1) return <Empty title="No more records" />;
    if (filtered)
      return (
        <Empty title="No record matches" icon={SearchX}>
          Keys and text are case-sensitive.
          {props.query.equals &&
            " Write a JSON string without its quotes, and a number as the record has it."}
        </Empty>
      );
    if (props.query.from) return <Empty title={`No records ${isNewest ? "before" : "since"} that time`} />;
    if (props.query.offset) return <Empty title="No records from that offset on" />;
    return (
      <Empty title={`This ${scope} has no records to read`}>
        Produce one, or choose Live to watch them arrive.
      </Empty>
    );
  }

  return (
    <Panel
      flush
      title={isNewest ? "Newest first" : "Oldest first"}
      description={
        <span role="status" aria-busy={isRunning}>
          {summary.filter(Boolean).join(" · ")}
        </span>
      }
      actions={
        <>
          {!isComplete && !error && (
            <Button
              size="xs"
              variant="default"
              leftSection={isRunning && <Loader size={12} />}
              onClick={isRunning ? cancel : resume}
            >
              {isRunning ? "Cancel" : "Continue"}
            </Button>
          )}
          <ExportButton {...props} />
          <Button
            size="xs"
            variant="default"
            leftSection={<ChevronLeft size={14} />}
            disabled={!previous}
            onClick={previous}
          >
            {isNewest ? "Newer" : "Older"}
          </Button>
          <Button
            size="xs"
            variant="default"
            rightSection={<ChevronRight size={14} />}
            disabled={!next}
            onClick={next}
          >
            {isNewest ? "Older" : "Newer"}
          </Button>
        </>
      }
    >
      <RecordList
        results={results}
        highlight={props.query.contains}
        error={error}
        onRetry={resume}
        empty={empty()}
      />
    </Panel>
  );
}
