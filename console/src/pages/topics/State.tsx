import type { Schema } from "@/api/client";
import { Status } from "@/components";
import { humanize } from "@/lib/format";

/** The state of a topic, range or segment. */
export function State({ state }: { state: Schema<"RangeState"> | Schema<"TopicState"> }) {
  return <Status tone={state === "active" ? "good" : "neutral"}>{humanize(state)}</Status>;
}
