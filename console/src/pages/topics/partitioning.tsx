import { NumberInput } from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { api, unwrap, type Schema } from "@/api/client";
import { ActionButton, Confirm } from "@/components";
import { formatAgo, plural } from "@/lib/format";

type Topic = Schema<"TopicDescription">;

export const RANGES_MAX = 16_384;

export function describeKind({ kind, partitions, pin, importing_from }: Topic): string {
  const count = plural(partitions, "partition");
  if (importing_from) return `Importing ${count} from Kafka (${importing_from}). Producers are refused.`;
  if (kind === "fixed") return `Fixed at ${count}, as in Kafka. Each is one range.`;
  if (!pin) return `Elastic: its ranges split and merge. Kafka clients see ${count}.`;
  return `Pinned at ${count} by ${pin.implicit ? "a Kafka write of " : ""}${pin.user}, ${formatAgo(pin.at_ms)}.`;
}

/** The change that each kind of topic allows. */
const CHANGES = {
  elastic: {
    label: "Pin topic",
    confirm: "Pin",
    effect:
      "Each partition gets a range of its own, and the topic stops splitting and merging under load. Kafka producers, and readers that store their own offsets, need this.",
  },
  pinned: {
    label: "Unpin topic",
    confirm: "Unpin",
    effect:
      "Its ranges can split and merge again. The next Kafka write pins it again, unless it has ever split automatically: then Kafka producers fail until you pin it.",
  },
  fixed: {
    label: "Add partitions",
    confirm: "Add",
    effect:
      "Kafka producers then send most keys to other partitions, which breaks their order. Native producers do not use the new ones. Partitions cannot be removed.",
  },
};

export function ChangePartitioning({ topic }: { topic: Topic }) {
  // The topic as it was when the dialog opened, so that a poll cannot turn one change into its opposite.
  const [opened, setOpened] = useState<Topic>();
  return (
    <>
      <ActionButton
        needs="operator"
        variant="default"
        disabledReason={topic.state !== "active" && `The topic is ${topic.state}.`}
        onClick={() => setOpened(topic)}
      >
        {CHANGES[topic.kind].label}
      </ActionButton>
      {opened && <Dialog {...opened} onClose={() => setOpened(undefined)} />}
    </>
  );
}

function Dialog({ topic, kind, partitions, onClose }: Topic & { onClose: () => void }) {
  const [count, setCount] = useState<string | number>(partitions + 1);
  const body = kind === "fixed" ? { ranges: Number(count) } : { pinned: kind === "elastic" };
  const change = useMutation({
    mutationFn: () => unwrap(api.PATCH("/api/v1/topics/{topic}", { params: { path: { topic } }, body })),
    meta: { success: "Topic changed" },
  });
  const { label, confirm, effect } = CHANGES[kind];
  return (
    <Confirm
      title={label}
      confirmLabel={confirm}
      destructive={kind !== "elastic"}
      disabled={Number(count) <= partitions}
      mutation={change}
      onConfirm={change.mutate}
      onClose={onClose}
    >
      {effect}
      {kind === "fixed" && (
        <NumberInput
          label="New total"
          min={partitions + 1}
          max={RANGES_MAX}
          allowDecimal={false}
          value={count}
          onChange={setCount}
          data-autofocus
        />
      )}
    </Confirm>
  );
}
