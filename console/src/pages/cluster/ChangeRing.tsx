import { List, NumberInput, Text } from "@mantine/core";
import { useState } from "react";
import { api, unwrap, type Schema } from "@/api/client";
import { Confirm } from "@/components";
import { plural } from "@/lib/format";
import { DryRun, useDryRun } from "./DryRun";

export function Reshard({ vnodes, onClose }: { vnodes: number; onClose: () => void }) {
  const [input, setInput] = useState<string | number>(vnodes + 1);
  const to = input === "" ? vnodes : Number(input);
  const { plan, confirm } = useDryRun(["reshard", to], `Resharding to ${plural(to, "vnode")}`, (dry_run) =>
    unwrap(api.POST("/api/v1/cluster/reshard", { body: { to, dry_run } })),
  );
  return (
    <Confirm
      {...confirm}
      disabled={confirm.disabled || plan.data?.step_count === 0}
      title="Reshard the metadata"
      confirmLabel="Reshard"
      onClose={onClose}
    >
      More vnodes spread the metadata of many topics over more Raft leaders. No records move. Requests for a
      topic wait while its metadata moves.
      <NumberInput
        label="Number of vnodes"
        description={`Now ${vnodes}`}
        min={1}
        allowDecimal={false}
        allowNegative={false}
        hideControls
        value={input}
        onChange={setInput}
        data-autofocus
      />
      <DryRun plan={plan}>
        {({ steps, step_count, refusal }) =>
          !refusal && <Steps steps={steps.map(describeStep)} count={step_count} />
        }
      </DryRun>
    </Confirm>
  );
}

export function Rebalance({ onClose }: { onClose: () => void }) {
  const { plan, confirm } = useDryRun(["rebalance"], "Rebalancing has started", (dry_run) =>
    unwrap(api.POST("/api/v1/cluster/rebalance", { body: { dry_run } })),
  );
  return (
    <Confirm
      {...confirm}
      disabled={confirm.disabled || plan.data?.move_count === 0}
      title="Rebalance the vnodes"
      confirmLabel="Rebalance"
      onClose={onClose}
    >
      Moves each vnode to its preferred nodes. A new member becomes a voter before an old one leaves. No
      records move.
      <DryRun plan={plan}>
        {({ moves, move_count, refusal }) =>
          !refusal && <Steps steps={moves.map(describeMove)} count={move_count} />
        }
      </DryRun>
    </Confirm>
  );
}

export function describeStep(step: Schema<"RingStep">): string {
  return step.step === "split"
    ? `Split vnode ${step.source}, creating vnode ${step.vnode}`
    : `Merge vnode ${step.vnode} into vnode ${step.into}`;
}

function describeMove({ vnode, add, remove }: Schema<"VnodeMove">): string {
  const changes = [...add.map((node) => `add ${node}`), ...remove.map((node) => `remove ${node}`)];
  return `Vnode ${vnode}: ${changes.join(", ") || "change the preferred leader"}`;
}

function Steps({ steps, count }: { steps: string[]; count: number }) {
  if (count === 0) return "There is nothing to change.";
  const shown = steps.slice(0, 10);
  return (
    <>
      <List type="ordered" size="sm">
        {shown.map((step) => (
          <List.Item key={step}>{step}</List.Item>
        ))}
      </List>
      {count > shown.length && (
        <Text size="sm" c="dimmed">
          and {plural(count - shown.length, "more step")}
        </Text>
      )}
    </>
  );
}
