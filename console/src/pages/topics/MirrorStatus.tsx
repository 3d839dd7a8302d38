import { Code } from "@mantine/core";
import type { Schema } from "@/api/client";
import { Message, Notice, Status } from "@/components";
import { formatDuration } from "@/lib/format";

/** Takes the place of an imported topic's state. */
export function MirrorBadge({ mirror: { stopped, behind } }: { mirror: Schema<"Mirror"> }) {
  if (stopped) return <Status tone="bad">Mirror stopped</Status>;
  return behind ? <Status tone="warn">Mirror behind</Status> : <Status tone="info">Mirror</Status>;
}

/** How far an imported topic is behind its source, and why it has stopped. */
export function MirrorStatus({ mirror }: { mirror: Schema<"Mirror"> }) {
  const { age_ms, records_age_ms, behind, stopped, stop_detail } = mirror;
  const ages = (
    <div>
      {records_age_ms === null
        ? "Its records have not caught up yet."
        : `Its records are at most ${formatDuration(records_age_ms)} behind.`}{" "}
      {age_ms === null
        ? "Committed offsets follow with the first checkpoint."
        : `Committed offsets are at most ${formatDuration(age_ms)} behind.`}
    </div>
  );
  if (stopped) {
    return (
      <Notice tone="bad" title={`This mirror has stopped: ${stopped.replace("_", " ")}`}>
        {stop_detail && <Message>{stop_detail}</Message>}
        {ages}
        Any range on the Keyspace tab names the next step.
      </Notice>
    );
  }
  if (behind) {
    return (
      <Notice tone="warn" title="This mirror is behind">
        {ages}
        Check that <Code>malachi import kafka --follow</Code> runs, and read its warnings.
      </Notice>
    );
  }
  return (
    <Notice tone="info" title="This topic is a mirror">
      {ages}
    </Notice>
  );
}
