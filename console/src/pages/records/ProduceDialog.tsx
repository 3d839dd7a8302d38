import { Anchor, Button, Checkbox, CloseButton, Group, Textarea, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { notifications } from "@mantine/notifications";
import { useMutation } from "@tanstack/react-query";
import { Plus } from "lucide-react";
import { useState } from "react";
import { api, unwrap } from "@/api/client";
import { Confirm } from "@/components";
import { PREFIX } from "@/lib/deployment";
import { recordPath } from "@/lib/url";
import { PartitionInput } from "../topics/PartitionInput";
import { formatJson } from "./content";
import classes from "./records.module.css";

const LINK_SHOWN_MS = 15_000;

interface Props {
  topic: string;
  onStored: () => void;
  onClose: () => void;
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
  const produce = useMutation({
    mutationFn() {
      const record = {
        key: key || undefined,
        ...(tombstone ? { tombstone } : isBase64 ? { value_base64: value.replace(/\s/g, "") } : { value }),
        headers: headers.map(({ name, value }) => [name, value]),
      };
      return unwrap(
        api.POST("/api/v1/topics/{topic}/records", {
          params: { path: { topic } },
          body: { records: [record], partition },
        }),
      );
    },
    onSuccess({ ids }) {
      // Notifications are outside the router, where a `Link` cannot be.
      const link = ids?.[0] && (
        <Anchor inherit underline="always" href={PREFIX + recordPath(topic, ids[0])}>
          Open {ids[0]}
        </Anchor>
      );
      const message = <>The record is stored. {link}</>;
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
        placeholder="Where the key hashes to"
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
