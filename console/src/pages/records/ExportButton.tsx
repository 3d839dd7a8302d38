import { Button, Loader } from "@mantine/core";
import { notifications } from "@mantine/notifications";
import { Download } from "lucide-react";
import { useEffect, useRef, useState } from "react";
import { api, unwrap, type Schema } from "@/api/client";
import { saveFile } from "@/lib/download";
import { formatCount, plural } from "@/lib/format";
import { collect } from "./export";

/** Saves the records of all pages of a query. Stopping, or leaving the view, saves those read so far. */
export function ExportButton({ topic, query }: { topic: string; query: Schema<"RecordQuery"> }) {
  const [collected, setCollected] = useState<number>();
  const request = useRef<AbortController>(undefined);
  const stop = () => request.current?.abort(new Error("You stopped it or left the view."));
  useEffect(() => stop, []);

  async function start() {
    const { signal } = (request.current = new AbortController());
    const { lines, omissions, expired } = await collect((cursor, count) => {
      setCollected(count);
      const body = { ...query, cursor, limit: 1000 };
      return unwrap(
        api.POST("/api/v1/topics/{topic}/records/search", {
          params: { path: { topic } },
          body,
          signal,
          parseAs: "text",
        }),
      );
    });
    setCollected(undefined);
    // Producing the file again must keep each key's order.
    if (query.order === "newest") lines.reverse();
    const isPartial = omissions.length > 0;
    const name = `${topic}${isPartial ? ".partial" : ""}.jsonl`;
    if (lines.length > 0) saveFile(name, lines);
    const message = [
      lines.length > 0
        ? `Saved ${plural(lines.length, "record")} in ${name}, oldest first.`
        : "No records were saved.",
      ...omissions,
      expired > 0 && `It passed over ${plural(expired, "record")} that retention has deleted.`,
    ]
      .filter(Boolean)
      .join(" ");
    notifications.show(
      isPartial
        ? { title: "The export is incomplete", message, color: "yellow", autoClose: false }
        : { message },
    );
  }

  const isRunning = collected !== undefined;
  return (
    <Button
      size="xs"
      variant="default"
      leftSection={isRunning ? <Loader size={12} /> : <Download size={14} />}
      onClick={isRunning ? stop : start}
    >
      {isRunning ? `Stop export (${formatCount(collected)})` : "Export"}
    </Button>
  );
}
