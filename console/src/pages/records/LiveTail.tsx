import { Button } from "@mantine/core";
import { useDocumentVisibility } from "@mantine/hooks";
import { EventSourceParserStream } from "eventsource-parser/stream";
import { Pause, Play, Radio } from "lucide-react";
import { useEffect, useEffectEvent, useRef, useState } from "react";
import { api, ApiError, unwrap, type Schema } from "@/api/client";
import { Empty, Panel, Status } from "@/components";
import { plural } from "@/lib/format";
import { describeScan, RecordList } from "./RecordList";
import { addPage, keepNewest, NO_RESULTS, TAIL_ROWS } from "./results";
import { isFiltered, useDecode, type Filter } from "./view";

/** Reading sleeps this long per record, so a busy topic slows neither the browser nor the broker. */
const MS_PER_RECORD = 0.5;
const RECONNECT_MS = 2_000;

const TONES = {
  Connecting: "neutral",
  Following: "good",
  "Catching up": "warn",
  Retrying: "warn",
  Paused: "neutral",
  Stopped: "bad",
} as const;

interface Props {
  topic: string;
  filter: Filter;
  onRestart: () => void;
}

const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

/** Follows the topic while `isOn`, and resumes where it stopped. `EventSource` would apply no backpressure. */
function useTail(topic: string, filter: Filter, isOn: boolean) {
  const [results, setResults] = useState(NO_RESULTS);
  const [state, setState] = useState<{ name: keyof typeof TONES; error?: unknown }>({ name: "Connecting" });
  const cursor = useRef<string>(undefined);
  const decode = useDecode();

  const stream = useEffectEvent(async (signal: AbortSignal) => {
    const params = {
      path: { topic },
      query: { ...filter, decode, cursor: cursor.current, limit: TAIL_ROWS },
    };
    // The plain `fetch` has no timeout.
    const body = await unwrap(
      api.GET("/api/v1/topics/{topic}/records/tail", {
        params,
        signal,
        parseAs: "stream",
        fetch: (request) => fetch(request),
      }),
    );
    const events = body
      ?.pipeThrough(new TextDecoderStream())
      .pipeThrough(new EventSourceParserStream())
      .getReader();
    for (let event; (event = (await events?.read())?.value) && !signal.aborted;) {
      if (event.event !== "records") {
        const error = await ApiError.from(new Response(event.data));
        if (event.event === "end") throw error;
        setState({ name: "Retrying", error });
        continue;
      }
      const page: Schema<"RecordPage"> = JSON.parse(event.data);
      cursor.current = page.cursor;
      setResults((results) => keepNewest(addPage(results, page)));
      setState({ name: page.records.length < TAIL_ROWS ? "Following" : "Catching up" });
      await sleep(page.records.length * MS_PER_RECORD);
    }
  });

  useEffect(() => {
    const connection = new AbortController();
    async function follow(signal: AbortSignal) {
      setState({ name: "Connecting" });
      while (!signal.aborted) {
        const error = await stream(signal).catch((error: unknown) =>
          error instanceof ApiError ? error : undefined,
        );
        if (signal.aborted) return;
        if (error && error.status < 500) return setState({ name: "Stopped", error });
        setState({ name: "Retrying", error: error ?? "The connection to the broker was lost." });
        await sleep(RECONNECT_MS);
      }
    }
    if (isOn) void follow(connection.signal);
    return () => connection.abort();
  }, [isOn]);

  return { results, state: isOn ? state.name : "Paused", error: isOn && state.error } as const;
}

/** Records as they arrive. Remount it to change the filter. */
export function LiveTail({ topic, filter, onRestart }: Props) {
  const [isPaused, setPaused] = useState(false);
  const isVisible = useDocumentVisibility() === "visible";
  const { results, state, error } = useTail(topic, filter, isVisible && !isPaused);
  const summary = [
    `${plural(results.received, "record")} received`,
    results.received > results.rows.length && `showing the last ${results.rows.length}`,
    isFiltered(filter) && describeScan(results),
  ];
  return (
    <Panel
      flush
      title="Live tail"
      description={summary.filter(Boolean).join(" · ")}
      actions={
        <>
          <span role="status">
            <Status tone={TONES[state]}>{state}</Status>
          </span>
          <Button
            size="xs"
            variant="default"
            leftSection={isPaused ? <Play size={14} /> : <Pause size={14} />}
            onClick={() => setPaused(!isPaused)}
          >
            {isPaused ? "Resume" : "Pause"}
          </Button>
          <Button size="xs" variant="default" onClick={onRestart}>
            Restart from now
          </Button>
        </>
      }
    >
      <RecordList
        results={{ ...results, rows: results.rows.toReversed() }}
        highlight={filter.contains}
        error={error}
        empty={
          <Empty title="Waiting for records" icon={Radio}>
            New records appear here, newest first. After a pause, the tail continues where it stopped.
          </Empty>
        }
      />
    </Panel>
  );
}
