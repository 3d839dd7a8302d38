import { Code } from "@mantine/core";
import { notifications } from "@mantine/notifications";
import { useMutation, useQuery } from "@tanstack/react-query";
import { api, unwrap, type Schema } from "@/api/client";
import { Confirm, Loaded, Notice } from "@/components";
import { plural } from "@/lib/format";
import { jsonOf, keyOf, printable, type LogRecord } from "./content";

/** Repeats the request until the broker has searched the whole topic. */
export async function deleteKey(topic: string, request: Schema<"DeleteKey">, signal?: AbortSignal) {
  const search = (after: string | null) =>
    unwrap(
      api.POST("/api/v1/topics/{topic}/records/delete-key", {
        params: { path: { topic } },
        body: { ...request, after },
        signal,
      }),
    );
  const all = await search(null);
  while (all.next) {
    const page = await search(all.next);
    all.deleted.push(...page.deleted);
    all.next = page.next;
  }
  return all;
}

export function warnThatKeyMayRemain(message: string) {
  notifications.show({ title: "The key may remain", message, color: "yellow", autoClose: false });
}

export function warnOfOpenTransactions({ unstable_partitions }: Schema<"KeyDeleted">) {
  if (unstable_partitions.length === 0) return;
  warnThatKeyMayRemain(
    `The search stopped at an open transaction in partition ${unstable_partitions.join(", ")}. Delete the key again once it ends.`,
  );
}

interface Props {
  topic: string;
  record: LogRecord;
  onDeleted: () => void;
  onClose: () => void;
}

export function DeleteKey({ topic, record, onDeleted, onClose }: Props) {
  const { key, key_base64 } = record;
  const shown = jsonOf(record.key_decoded) ?? keyOf(record);
  const preview = useQuery({
    queryKey: ["delete-key", topic, key, key_base64],
    queryFn: ({ signal }) => deleteKey(topic, { key, key_base64, dry_run: true }, signal),
    gcTime: 0,
    meta: { manual: true },
  });
  const remove = useMutation({
    mutationFn: () => deleteKey(topic, { key, key_base64 }),
    onSuccess(result) {
      notifications.show({
        message: `Wrote ${plural(result.deleted.length, "tombstone")}`,
        withCloseButton: false,
        withBorder: true,
      });
      warnOfOpenTransactions(result);
      onDeleted();
    },
  });
  return (
    <Confirm
      title="Delete this key"
      confirmLabel="Delete"
      destructive
      disabled={!preview.data?.deleted.length}
      mutation={remove}
      onConfirm={remove.mutate}
      onClose={onClose}
    >
      {shown && <Code block>{printable(shown, 200)}</Code>}
      <Loaded query={preview}>
        {({ deleted }) =>
          deleted.length === 0 ? (
            <div>The key has no committed value that lacks a tombstone.</div>
          ) : (
            <div>
              This writes a tombstone after each of the key’s last values:
              <ul>
                {deleted.map(({ id, partition, offset }) => (
                  <li key={id}>{offset ? `Partition ${partition}, offset ${offset}` : `Record ${id}`}</li>
                ))}
              </ul>
            </div>
          )
        }
      </Loaded>
      {preview.data && <Notice tone={preview.data.compacted ? "info" : "warn"}>{preview.data.effect}</Notice>}
    </Confirm>
  );
}
