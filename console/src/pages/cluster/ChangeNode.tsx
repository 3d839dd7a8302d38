import { Checkbox } from "@mantine/core";
import { useState } from "react";
import { api, unwrap, type Schema } from "@/api/client";
import { Confirm, Facts, Message, Notice } from "@/components";
import { formatCount, humanize } from "@/lib/format";
import { DryRun, useDryRun } from "./DryRun";

export interface NodeChange {
  node: Schema<"Node">;
  action: Schema<"NodeAction">;
}

const TEXTS = {
  drain: {
    effect: "The node gets no new replicas, and those it holds move to other nodes. Undrain cancels this.",
    done: "is draining",
  },
  undrain: {
    effect: "The node stops moving its replicas away, and receives new ones again.",
    done: "is active again",
  },
  remove: {
    effect: "Removal is permanent. The machine can join again only with empty data directories.",
    done: "was removed",
  },
};

export function ChangeNode({ node, action, onClose }: NodeChange & { onClose: () => void }) {
  const [force, setForce] = useState(false);
  const [shrink, setShrink] = useState(false);
  const params = { path: { node: node.id } };
  const { plan, confirm } = useDryRun(
    [action, node.id, force, shrink],
    `${node.name} ${TEXTS[action].done}`,
    (dry_run) =>
      action === "remove"
        ? unwrap(api.POST("/api/v1/cluster/nodes/{node}/remove", { params, body: { dry_run, force } }))
        : action === "drain"
          ? unwrap(api.POST("/api/v1/cluster/nodes/{node}/drain", { params, body: { dry_run, shrink } }))
          : unwrap(api.POST("/api/v1/cluster/nodes/{node}/undrain", { params, body: { dry_run } })),
  );
  return (
    <Confirm
      {...confirm}
      title={`${humanize(action)} ${node.name}`}
      confirmLabel={`${humanize(action)} node`}
      typeToConfirm={action === "remove" ? node.name : undefined}
      onClose={onClose}
    >
      {TEXTS[action].effect}
      {action === "drain" && (
        <Checkbox
          label="Shrink: accept fewer replicas if too few nodes remain"
          checked={shrink}
          onChange={(event) => setShrink(event.target.checked)}
        />
      )}
      {action === "remove" && (
        <Checkbox
          label="Force: the node and its disk will not come back"
          checked={force}
          onChange={(event) => setForce(event.target.checked)}
        />
      )}
      {force && <Notice tone="bad">Records that only this node holds will be lost for good.</Notice>}
      <DryRun plan={plan}>
        {({ segments, vnodes, in_cluster_group, warnings, obstacle }) => (
          <>
            <Facts
              items={[
                ["Segment replicas held", formatCount(segments)],
                ["Vnodes held", formatCount(vnodes)],
                ["Cluster Raft group", in_cluster_group ? "Member" : "Not a member"],
              ]}
            />
            {warnings.concat(obstacle ?? []).map((warning) => (
              <Notice key={warning} tone="warn">
                <Message>{warning}</Message>
              </Notice>
            ))}
          </>
        )}
      </DryRun>
    </Confirm>
  );
}
