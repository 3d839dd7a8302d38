import { NumberInput } from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { api, unwrap, type Schema } from "@/api/client";
import { ActionButton, Confirm } from "@/components";
import { formatAgo, plural } from "@/lib/format";

type Topic = Schema<"TopicDescription">;

export const RANGES_MAX = 16_384;

export function describeKind({
  kind,
  partitions,
  pin,
  fixed_by,
  importing_from,
  splits_held,
}: Topic): string {
  const count = plural(partitions, "partition");
  if (importing_from) return `Importing ${count} from Kafka (${importing_from}). Producers are refused.`;
  if (fixed_by) {
    return `Fixed at ${count}. It was elastic until ${fixed_by.user} changed that, ${formatAgo(fixed_by.at_ms)}.`;
  }
  if (kind === "fixed") return `Fixed at ${count}, as in Kafka.`;
  if (!pin && splits_held) {
    return `Elastic, but held at ${count}, because a Kafka consumer has read it without a group. Unpin it to let it split and merge.`;
  }
  if (!pin) return `Elastic: its ranges split and merge. Kafka clients see ${count}.`;
  return `Elastic, and pinned at ${count} by ${pin.user}, ${formatAgo(pin.at_ms)}.`;
}

const CHANGES = {
  pin: {
    label: "Pin topic",
    confirm: "Pin",
    effect:
      "The topic stops splitting and merging. Readers need this if they store their own offsets, or commit them in Kafka transactions.",
  },
  unpin: {
    label: "Unpin topic",
    confirm: "Unpin",
    effect:
      "Its ranges can split and merge again. Kafka transactions can then no longer commit its offsets, and a Kafka consumer without a group can miss records after a split.",
  },
  grow: {
    label: "Add partitions",
    confirm: "Add",
    effect:
      "Producers then send most keys to other partitions, which breaks their order. Kafka consumers with auto.offset.reset=latest may skip the first records of the new partitions. The topic is fixed for good, and partitions cannot be removed.",
  },
  elastic: {
    label: "Make elastic",
    confirm: "Change kind",
    effect:
      "Its range can split again, after which Kafka producers are refused. A Kafka write before that makes it fixed again.",
  },
};

type Action = keyof typeof CHANGES;

function actionsOf({ kind, partitions, pin, fixed_by, splits_held }: Topic): Action[] {
  if (kind === "fixed") return fixed_by && partitions === 1 ? ["elastic", "grow"] : ["grow"];
  const toggles: Action[] = pin ? ["unpin"] : splits_held ? ["unpin", "pin"] : ["pin"];
  return partitions === 1 ? [...toggles, "grow"] : toggles;
}

export function ChangePartitioning({ topic }: { topic: Topic }) {
  const [opened, setOpened] = useState<Action>();
  return (
    <>
      {actionsOf(topic).map((action) => (
        <ActionButton
          key={action}
          needs="operator"
          variant="default"
          disabledReason={
            topic.mirror
              ? "A mirror has the partitions of its source."
              : topic.state !== "active" && `The topic is ${topic.state}.`
          }
          onClick={() => setOpened(action)}
        >
          {CHANGES[action].label}
        </ActionButton>
      ))}
      {opened && <Dialog {...topic} action={opened} onClose={() => setOpened(undefined)} />}
    </>
  );
}

function Dialog({ topic, partitions, action, onClose }: Topic & { action: Action; onClose: () => void }) {
  const [count, setCount] = useState<string | number>(partitions + 1);
  const body = {
    pin: { pinned: true },
    unpin: { pinned: false },
    grow: { partitions: Number(count) },
    elastic: { elastic: true },
  }[action];
  const change = useMutation({
    mutationFn: () => unwrap(api.PATCH("/api/v1/topics/{topic}", { params: { path: { topic } }, body })),
    meta: { success: "Topic changed" },
  });
  const { label, confirm, effect } = CHANGES[action];
  return (
    <Confirm
      title={label}
      confirmLabel={confirm}
      destructive={action !== "pin"}
      disabled={action === "grow" && Number(count) <= partitions}
      mutation={change}
      onConfirm={change.mutate}
      onClose={onClose}
    >
      {effect}
      {action === "grow" && (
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
