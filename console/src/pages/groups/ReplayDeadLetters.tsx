import { Checkbox, NumberInput, SimpleGrid, Text, TextInput } from "@mantine/core";
import { useDebouncedValue } from "@mantine/hooks";
import { notifications } from "@mantine/notifications";
import { useMutation, useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { api, fetchWithin, unwrap, type Schema } from "@/api/client";
import {
  ActionButton,
  Confirm,
  DataTable,
  Link,
  Loaded,
  Notice,
  numberColumn,
  Status,
  type Column,
} from "@/components";
import { formatCount, plural } from "@/lib/format";
import { recordPath } from "@/lib/url";

type Replay = Schema<"Replay">;
type Row = Schema<"SentLetters"> | Schema<"SkippedLetters">;
/** Which letters to replay, and where to. */
type Choice = Omit<Schema<"ReplayDeadLetters">, "dry_run" | "end" | "after" | "force" | "skip_blocked">;

/** The broker bounds the rows of one step in the same way. */
const SKIPPED_ROWS_MAX = 100;
/** A group remembers this many replayed records. Behind a blocked letter, more could be sent twice. */
const REPLAYS_REMEMBERED = 32_768;

/**
 * A step may wait 30 s for a rate limit at each of its produces and commits. The broker goes on after the
 * browser has given up, and refuses another replay until the step has ended.
 */
const STEP_TIMEOUT_MS = 5 * 60_000;

const count = (rows: Row[]) => rows.reduce((sum, row) => sum + row.letters, 0);
const causeOf = (row: Row) => ("cause" in row ? row.cause : null);

function addRows<R extends Row>(total: R[], added: R[]): R[] {
  const rows = total.map((row) => ({ ...row }));
  const find = (row: R) => rows.find((it) => it.topic === row.topic && causeOf(it) === causeOf(row));
  for (const row of added) {
    const isExcess = "cause" in row && rows.length >= SKIPPED_ROWS_MAX && !find(row);
    const kept = { ...row, topic: isExcess ? null : row.topic };
    const known = find(kept);
    if (known) known.letters += row.letters;
    else rows.push(kept);
  }
  return rows;
}

function addStep(total: Replay, step: Replay): Replay {
  return {
    ...step,
    sent: addRows(total.sent, step.sent),
    skipped: addRows(total.skipped, step.skipped),
    other_records: total.other_records + step.other_records,
    repeated: total.repeated + step.repeated,
    unselected: total.unselected + step.unselected,
    missing_records: total.missing_records + step.missing_records,
    force_warning: total.force_warning ?? step.force_warning,
  };
}

/** Repeats the request until the broker has reached the end, and adds up its steps. */
async function replay(
  group: string,
  request: Schema<"ReplayDeadLetters">,
  { signal, onStep }: { signal?: AbortSignal; onStep?: (total: Replay) => void },
): Promise<Replay> {
  const send = (body: Schema<"ReplayDeadLetters">) =>
    unwrap(
      api.POST("/api/v1/consumer-groups/{group}/replay", {
        params: { path: { group } },
        body,
        signal,
        fetch: fetchWithin(STEP_TIMEOUT_MS),
      }),
    );
  let total = await send(request);
  while (total.next) {
    onStep?.(total);
    total = addStep(total, await send({ ...request, end: total.end, after: total.next }));
  }
  return total;
}

/** A button with its dialog. `group` is a share group's name or id. */
export function ReplayDeadLetters({ group, name }: { group: string; name: string }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <ActionButton variant="default" onClick={() => setOpen(true)}>
        Replay dead letters
      </ActionButton>
      {isOpen && <ReplayDialog group={group} name={name} onClose={() => setOpen(false)} />}
    </>
  );
}

function ReplayDialog({ group, name, onClose }: { group: string; name: string; onClose: () => void }) {
  const [force, setForce] = useState(false);
  const [skipBlocked, setSkipBlocked] = useState(false);
  const [soFar, setSoFar] = useState<Replay>();
  const [typed, setTyped] = useState<Choice>({});
  const [choice] = useDebouncedValue(typed, 400);
  const preview = useQuery({
    queryKey: ["replay-preview", group, choice],
    queryFn: ({ signal }) => replay(group, { ...choice, dry_run: true }, { signal }),
    gcTime: 0,
    // The end must not move while the preview is being read.
    refetchOnReconnect: false,
    meta: { manual: true },
  });
  const send = useMutation({
    mutationFn(end: string) {
      setSoFar(undefined);
      return replay(group, { ...choice, end, force, skip_blocked: skipBlocked }, { onStep: setSoFar });
    },
    onSuccess({ sent, skipped }) {
      const message = `Sent ${plural(count(sent), "dead letter")}, and skipped ${formatCount(count(skipped))}`;
      notifications.show({ message, withCloseButton: false, withBorder: true });
    },
    // A part may have been sent.
    onError: () => void preview.refetch(),
  });

  const { data } = preview;
  const blocked = count(data?.skipped.filter((row) => row.blocks) ?? []);
  const warning = data?.force_warning;
  const hasLetters = !!data && data.sent.length + data.skipped.length > 0;
  const sent = count(data?.sent ?? []);
  const mayLeaveBlocked = sent > 0 && sent + (data?.repeated ?? 0) <= REPLAYS_REMEMBERED;
  const isAccepted = (!warning || force) && (blocked === 0 || skipBlocked || mayLeaveBlocked);
  return (
    <Confirm
      title={`Replay the dead letters of ${name}`}
      confirmLabel="Replay"
      size={720}
      disabled={!hasLetters || !isAccepted || preview.isFetching || typed !== choice}
      mutation={send}
      onConfirm={() => data && send.mutate(data.end)}
      onClose={onClose}
    >
      <ChoiceFields disabled={send.isPending} onChange={(change) => setTyped({ ...typed, ...change })} />
      <Loaded query={preview}>{(total) => <Preview total={total} toTopic={choice.to_topic} />}</Loaded>
      {hasLetters && data.force_warning && (
        <Checkbox
          label="Send them out of order"
          description={data.force_warning}
          checked={force}
          onChange={() => setForce(!force)}
        />
      )}
      {blocked > 0 && (
        <Checkbox
          label={`Skip ${plural(blocked, "blocked letter")} for good`}
          description="Otherwise they stay, so that you can remove the cause or send their copies to a topic."
          checked={skipBlocked}
          onChange={() => setSkipBlocked(!skipBlocked)}
        />
      )}
      {send.isPending && soFar && (
        <Text role="status">
          Sent {formatCount(count(soFar.sent))} so far.
          {soFar.waiting && " Waiting for the workers to make room."}
        </Text>
      )}
    </Confirm>
  );
}

function ChoiceFields({ disabled, onChange }: { disabled: boolean; onChange: (change: Choice) => void }) {
  const text = (label: string, name: "topic" | "key" | "to_topic") => (
    <TextInput
      label={label}
      disabled={disabled}
      onChange={({ target }) => onChange({ [name]: target.value || undefined })}
    />
  );
  const number = (label: string, name: "partition" | "first_offset" | "last_offset") => (
    <NumberInput
      label={label}
      disabled={disabled}
      allowNegative={false}
      allowDecimal={false}
      hideControls
      onChange={(value) => onChange({ [name]: value === "" ? undefined : Number(value) })}
    />
  );
  const time = (label: string, name: "since_ms" | "until_ms") => (
    <TextInput
      label={label}
      type="datetime-local"
      disabled={disabled}
      onChange={({ target }) => onChange({ [name]: new Date(target.value).getTime() || undefined })}
    />
  );
  return (
    <details>
      <summary>Select letters, or send copies to a topic</summary>
      <SimpleGrid cols={2} mt="sm">
        {text("Topic", "topic")}
        {number("Partition", "partition")}
        {number("First offset", "first_offset")}
        {number("Last offset", "last_offset")}
        {time("Letters since", "since_ms")}
        {time("Letters before", "until_ms")}
        {text("Key", "key")}
        {text("Send copies to topic", "to_topic")}
      </SimpleGrid>
    </details>
  );
}

function columnsFor(deadLetterTopic: string): Column<Row>[] {
  return [
    { header: "Topic", cell: ({ row }) => row.original.topic ?? "–" },
    numberColumn("Letters", (row: Row) => row.letters, formatCount),
    {
      header: "Action",
      cell({ row: { original: row } }) {
        if (!("cause" in row)) return <Status tone="good">Send</Status>;
        return row.blocks ? <Status tone="warn">Blocked</Status> : <Status tone="neutral">Skip</Status>;
      },
    },
    {
      header: "Why",
      cell: ({ row: { original: row } }) =>
        "cause" in row && (
          <Text size="sm" style={{ whiteSpace: "normal" }}>
            {row.description}{" "}
            <Link to={recordPath(deadLetterTopic, row.first_id)} underline="always">
              Open the first
            </Link>
          </Text>
        ),
    },
  ];
}

function Preview({ total, toTopic }: { total: Replay; toTopic?: string | null }) {
  const { sent, skipped, dead_letter_topic: topic, missing_records: missing } = total;
  const rows = [...sent, ...skipped];
  const foreign = count(skipped.filter((row) => row.cause === "other_topic"));
  return (
    <>
      {rows.length === 0 && (
        <div>
          {topic} has no{total.unselected > 0 && " such"} letters of this group that are still to be replayed.
        </div>
      )}
      {rows.length > 0 && (
        <DataTable label="Dead letters" columns={columnsFor(topic)} rows={rows} pageSize={10} />
      )}
      {sent.length > 0 && !toTopic && (
        <div>
          This group alone will get {plural(count(sent), "record")} again. Later letters of {topic} are left
          for the next replay.
        </div>
      )}
      {sent.length > 0 && toTopic && (
        <Notice tone="warn" title={`Every group of ${toTopic} will see the copies`}>
          The replay appends {plural(count(sent), "record")} from {topic}. This cannot be undone.
        </Notice>
      )}
      {foreign > 0 && (
        <Notice tone="warn" title={`The replay will pass ${plural(foreign, "letter")} of other topics`}>
          Later replays will not send them either. If they are real, first restore the topic, the subscription
          of the workers or your access. To get them afterwards, reset the group {total.progress_group}.
        </Notice>
      )}
      {missing > 0 && (
        <Notice tone="warn">
          {plural(missing, "record")} of {topic} expired or got lost before a replay read them.
        </Notice>
      )}
    </>
  );
}
