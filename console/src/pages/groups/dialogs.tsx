import { Checkbox, NativeSelect, TextInput } from "@mantine/core";
import { notifications } from "@mantine/notifications";
import { useMutation, useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { useNavigate } from "react-router";
import { api, unwrap, type Schema } from "@/api/client";
import { ActionButton, Confirm, Loaded, Notice } from "@/components";
import { formatCount, plural } from "@/lib/format";
import { useUrlState } from "@/lib/url";
import { PartitionInput } from "../topics/PartitionInput";
import type { Unit } from "./units";

export type GroupPath = { topic: string; group: string };

interface Props {
  path: GroupPath;
  group: Schema<"Group">;
  onClose: () => void;
}

type Target = Schema<"ResetGroup">["to"];

const TARGETS: { value: Target; label: string }[] = [
  { value: "start", label: "The earliest record" },
  { value: "end", label: "The end of the topic" },
  { value: "time", label: "A point in time" },
  { value: "group", label: "The position of another group" },
];

/** The broker refuses to reset a group that has members, unless it is forced. */
function useForce({ members }: Schema<"Group">) {
  const [force, setForce] = useState(false);
  const checkbox = members.length > 0 && (
    <Checkbox
      label={`Go ahead although the group has ${plural(members.length, "member")}`}
      description="They continue from the new position."
      checked={force}
      onChange={() => setForce(!force)}
    />
  );
  return { force, checkbox, blocked: members.length > 0 && !force };
}

/** The fields that choose a position. Only a single partition can move to an offset. */
function useTarget(label: string, partition?: number) {
  const [to, setTo] = useState<Target>("start");
  const [offset, setOffset] = useState("");
  const [time, setTime] = useState("");
  const [source, setSource] = useState("");
  const target = {
    to,
    partition,
    ...(to === "offset" && { offset }),
    ...(to === "time" && { time_ms: Date.parse(time) }),
    ...(to === "group" && { source_group: source }),
  };
  const complete = {
    start: true,
    end: true,
    time: !!time,
    group: !!source,
    offset: partition !== undefined && /^\d+$/.test(offset),
  }[to];
  const offersOffset = partition !== undefined || to === "offset";
  const fields = (
    <>
      <NativeSelect
        label={label}
        data={offersOffset ? [...TARGETS, { value: "offset", label: "An offset" }] : TARGETS}
        value={to}
        onChange={(event) => setTo(event.target.value as Target)}
        data-autofocus
      />
      {to === "time" && (
        <TextInput
          label="Local time"
          type="datetime-local"
          step={1}
          value={time}
          onChange={(event) => setTime(event.target.value)}
        />
      )}
      {to === "offset" && (
        <TextInput
          label="Next offset to read"
          inputMode="numeric"
          error={partition === undefined && "An offset needs a partition."}
          value={offset}
          onChange={(event) => setOffset(event.target.value.trim())}
        />
      )}
      {to === "group" && (
        <TextInput label="Other group" value={source} onChange={(event) => setSource(event.target.value)} />
      )}
    </>
  );
  return { target, complete, fields };
}

export function CreateGroup({ topic, onClose }: { topic: string; onClose: () => void }) {
  const [group, setGroup] = useState("");
  const { target, complete, fields } = useTarget("Start at");
  const create = useMutation({
    mutationFn: () =>
      unwrap(
        api.POST("/api/v1/topics/{topic}/groups/{group}", {
          params: { path: { topic, group } },
          body: target,
        }),
      ),
    meta: { success: "Group created" },
  });
  return (
    <Confirm
      title="Create a consumer group"
      confirmLabel="Create"
      disabled={!group || !complete}
      mutation={create}
      onConfirm={create.mutate}
      onClose={onClose}
    >
      <TextInput
        label="Name"
        value={group}
        onChange={(event) => setGroup(event.target.value)}
        data-autofocus
      />
      {fields}
    </Confirm>
  );
}

export function ResetGroup({ path, group, onClose }: Props) {
  const [partition, setPartition] = useState<number>();
  const { target, complete, fields } = useTarget("Move to", partition);
  const { force, checkbox, blocked } = useForce(group);
  const send = (body: Schema<"ResetGroup">) =>
    unwrap(api.POST("/api/v1/topics/{topic}/groups/{group}/reset", { params: { path }, body }));
  const preview = useQuery({
    queryKey: ["reset-preview", path, target],
    queryFn: () => send({ ...target, dry_run: true, force: true }),
    enabled: complete,
    gcTime: 0,
    meta: { manual: true },
  });
  const reset = useMutation({
    mutationFn: () => send({ ...target, force }),
    // Records may have arrived since the preview.
    onSuccess({ effect }) {
      const message = effect ? `Position reset: ${describeEffect(effect)}` : "Position reset";
      notifications.show({ message, withCloseButton: false, withBorder: true });
    },
  });
  return (
    <Confirm
      title={`Reset ${group.group} on ${group.topic}`}
      confirmLabel="Reset"
      destructive
      disabled={blocked || !preview.isSuccess}
      mutation={reset}
      onConfirm={reset.mutate}
      onClose={onClose}
    >
      <PartitionInput
        topic={path.topic}
        description="Name one to move only that partition, also to an offset."
        placeholder="All"
        value={partition}
        onChange={setPartition}
      />
      {fields}
      {complete && <Loaded query={preview}>{(data) => <Preview {...data} />}</Loaded>}
      {checkbox}
    </Confirm>
  );
}

function describeEffect({ skipped, repeated, exact }: Schema<"ResetEffect">): string {
  const count = (records: number) => `${exact || !records ? "" : "about "}${plural(records, "record")}`;
  return `the group skips ${count(skipped)} and repeats ${count(repeated)}`;
}

function Preview({ lag_before, lag_after, effect }: Schema<"GroupReset">) {
  return (
    <Notice
      tone={effect?.skipped === 0 ? "info" : "warn"}
      title={
        effect
          ? `Preview: ${describeEffect(effect)}`
          : "This node cannot tell how many records the group skips"
      }
    >
      {!!effect?.skipped && "It has not committed the skipped records, and will not receive them. "}
      Its current position is not kept, and the lag goes from {formatCount(lag_before)} to{" "}
      {formatCount(lag_after)}.
    </Notice>
  );
}

export function DeleteGroup({ path, group, onClose }: Props) {
  const navigate = useNavigate();
  const blocked = group.members.length > 0;
  const remove = useMutation({
    mutationFn: () => unwrap(api.DELETE("/api/v1/topics/{topic}/groups/{group}", { params: { path } })),
    onSuccess: () => navigate("/groups"),
    meta: { success: "Group deleted" },
  });
  return (
    <Confirm
      title={`Delete ${group.group} on ${group.topic}`}
      confirmLabel="Delete"
      destructive
      disabled={blocked}
      mutation={remove}
      onConfirm={remove.mutate}
      onClose={onClose}
    >
      The group’s position in {group.topic} is lost. By default, its next Kafka consumer starts at the end and
      skips {plural(group.lag, "unread record")}
      {!group.share && ", and a native one starts at the earliest record"}. If the topic’s policy keeps unread
      records longer, it no longer waits for this group.
      {blocked && (
        <Notice tone="warn" title="Stop its consumers first">
          They would create the group again.
        </Notice>
      )}
    </Confirm>
  );
}

/** A button with its dialog, for a member of the group that the URL names. */
export function EvictMember({ member, unit }: { member: string; unit: Unit }) {
  const [topic] = useUrlState("topic");
  const [group] = useUrlState("group");
  const [isOpen, setOpen] = useState(false);
  const params = { path: { topic, group } };
  const evict = useMutation({
    mutationFn: () =>
      unwrap(api.POST("/api/v1/topics/{topic}/groups/{group}/evict", { params, body: { member } })),
    onSuccess: () => setOpen(false),
    meta: { success: "Member evicted" },
  });
  return (
    <>
      <ActionButton needs="operator" variant="default" size="compact-sm" onClick={() => setOpen(true)}>
        Evict
      </ActionButton>
      {isOpen && (
        <Confirm
          title={`Evict ${member}`}
          confirmLabel="Evict"
          destructive
          mutation={evict}
          onConfirm={evict.mutate}
          onClose={() => setOpen(false)}
        >
          Its {unit}s move to the other members, which receive its uncommitted records again. It rejoins when
          its application next reads.
        </Confirm>
      )}
    </>
  );
}
