import { Anchor, Button, Checkbox, CloseButton, Group, Textarea, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { notifications } from "@mantine/notifications";
import { useMutation, useQuery } from "@tanstack/react-query";
import { Plus } from "lucide-react";
import { useState } from "react";
import { api, unwrap } from "@/api/client";
import { Confirm, Notice } from "@/components";
import { PREFIX } from "@/lib/deployment";
import { recordPath } from "@/lib/url";
import { PartitionInput } from "../topics/PartitionInput";
import { isCompacted, topicQuery } from "../topics/topicQuery";
import { formatJson } from "./content";
import { deleteKey, warnOfOpenTransactions, warnThatKeyMayRemain } from "./DeleteKey";
import classes from "./records.module.css";

const LINK_SHOWN_MS = 15_000;

interface Props {
  topic: string;
  onStored: () => void;
  onClose: () => void;
}

/** Deletes the key of a stored tombstone from the other partitions. Returns those that held it. */
async function deleteElsewhere(topic: string, key: string) {
  try {
    const rest = await deleteKey(topic, { key });
    warnOfOpenTransactions(rest);
    return rest.deleted.flatMap(({ partition }) => partition ?? []);
  } catch (error) {
    warnThatKeyMayRemain(`The other partitions could not be searched for it. ${(error as Error).message}`);
    return [];
  }
}

export function ProduceDialog({ topic, onStored, onClose }: Props) {
  const form = useForm({
    initialValues: {
      key: "",
      value: "",
      isBase64: false,
      tombstone: false,
      headers: [] as { name: string; value: string }[],
    },
  });
  const { key, value, isBase64, tombstone, headers } = form.values;
  const [partition, setPartition] = useState<number>();
  const { data: setup } = useQuery(topicQuery(topic));
  const produce = useMutation({
    async mutationFn() {
      const record = {
        key: key || undefined,
        ...(tombstone ? { tombstone } : isBase64 ? { value_base64: value.replace(/\s/g, "") } : { value }),
        headers: headers.map(({ name, value }) => [name, value]),
      };
      const { ids } = await unwrap(
        api.POST("/api/v1/topics/{topic}/records", {
          params: { path: { topic } },
          body: { records: [record], partition },
        }),
      );
      // An elastic topic has one history for each key.
      const searches = tombstone && key && partition === undefined && setup?.kind !== "elastic";
      return { ids, others: searches ? await deleteElsewhere(topic, key) : [] };
    },
    onSuccess({ ids, others }) {
      // Notifications are outside the router, where a `Link` cannot be.
      const link = ids?.[0] && (
        <Anchor inherit underline="always" href={PREFIX + recordPath(topic, ids[0])}>
          Open {ids[0]}
        </Anchor>
      );
      const copies = others.length > 0 && `, also in partition ${others.join(", ")}, where its key was`;
      const message = (
        <>
          The record is stored{copies}. {link}
        </>
      );
      notifications.show({ message, autoClose: LINK_SHOWN_MS, withCloseButton: false, withBorder: true });
      onStored();
    },
  });
  const isBrokenJson = /^\s*[{[]/.test(value) && !formatJson(value);

  return (
    <Confirm
      title={`Produce to ${topic}`}
      confirmLabel="Produce"
      size={620}
      disabled={tombstone && !key}
      mutation={produce}
      onConfirm={() => produce.mutate()}
      onClose={onClose}
    >
      <TextInput
        label="Key"
        description="Optional. Records with the same key stay in order."
        data-autofocus
        classNames={{ input: classes.content }}
        {...form.getInputProps("key")}
      />
      <PartitionInput
        topic={topic}
        placeholder={tombstone ? "Every partition that holds the key" : "Where Java’s hash puts the key"}
        value={partition}
        onChange={setPartition}
      />
      <Textarea
        label="Value"
        description={isBrokenJson ? "Not valid JSON. It will be stored as typed." : "Text, JSON or base64."}
        rows={8}
        disabled={tombstone}
        resize="vertical"
        spellCheck={false}
        classNames={{ input: classes.content }}
        {...form.getInputProps("value")}
      />
      <Group justify="space-between">
        <Checkbox
          radius="sm"
          label="Decode from base64 first"
          {...form.getInputProps("isBase64", { type: "checkbox" })}
        />
        <Checkbox radius="sm" label="Tombstone" {...form.getInputProps("tombstone", { type: "checkbox" })} />
        <Button
          size="xs"
          variant="default"
          leftSection={<Plus size={14} />}
          onClick={() => form.insertListItem("headers", { name: "", value: "" })}
        >
          Add header
        </Button>
      </Group>
      {tombstone && setup && !isCompacted(setup) && (
        <Notice tone="warn">The topic is not compacted, so a tombstone removes nothing.</Notice>
      )}
      {headers.map((_, index) => (
        <Group key={index} gap="xs">
          <TextInput
            flex={1}
            required
            placeholder="Name"
            aria-label={`Header ${index + 1} name`}
            {...form.getInputProps(`headers.${index}.name`)}
          />
          <TextInput
            flex={2}
            placeholder="Value"
            aria-label={`Header ${index + 1} value`}
            {...form.getInputProps(`headers.${index}.value`)}
          />
          <CloseButton
            aria-label={`Remove header ${index + 1}`}
            onClick={() => form.removeListItem("headers", index)}
          />
        </Group>
      ))}
    </Confirm>
  );
}
