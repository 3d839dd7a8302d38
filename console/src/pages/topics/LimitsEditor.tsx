import { Checkbox, TextInput } from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { api, unwrap, type Schema } from "@/api/client";
import { ConfirmRetention } from "./ConfirmRetention";
import { SETTINGS } from "./policySettings";

const FIELDS = [
  { name: "retention", key: "retention.max_age_ms", hint: "Such as 12h or 7d, off, or default" },
  { name: "retention_size", key: "retention.max_topic_bytes", hint: "Such as 10GB, off, or default" },
  { name: "replicas", key: "replication_factor", hint: "1 to 16, or default" },
  { name: "local_max_age", key: "retention.local_max_age_ms", hint: "Such as 6h, off, or default" },
  { name: "local_max_bytes", key: "retention.local_max_bytes", hint: "Such as 10GB, off, or default" },
] as const;

interface Props {
  topic: string;
  effective: Schema<"TopicPolicy">;
  onClose: () => void;
}

/** Edits a topic's own limits. It sends only the fields that were filled in, so it reverts nobody's change. */
export function LimitsEditor({ topic, effective, onClose }: Props) {
  const [values, setValues] = useState<
    Partial<Record<(typeof FIELDS)[number]["name"], string> & { tier: boolean }>
  >({});
  const default_replicas = values.replicas === "default";
  const replicas = values.replicas && !default_replicas ? Number(values.replicas) || 0 : undefined;
  const request = { params: { path: { topic } }, body: { ...values, replicas, default_replicas } };
  const save = useMutation({
    mutationFn: () => unwrap(api.PATCH("/api/v1/topics/{topic}", request)),
    meta: { success: "Limits saved" },
  });
  return (
    <ConfirmRetention
      title={`Limits of ${topic}`}
      confirmLabel="Save"
      disabled={!Object.values(values).some((value) => value !== undefined)}
      change={values}
      preview={() => unwrap(api.POST("/api/v1/topics/{topic}/preview", request))}
      mutation={save}
      onConfirm={save.mutate}
      onClose={onClose}
    >
      These limits affect no other topic. An empty field stays as it is.
      {FIELDS.map(({ name, key, hint }) => {
        const setting = SETTINGS.find((setting) => setting.key === key);
        const { value, from } = effective.settings[key];
        const isOverridden = from === "policy" || from === "undefined";
        return (
          <TextInput
            key={name}
            label={setting?.label}
            description={isOverridden ? `${hint}. The policy ${effective.policy} decides this` : hint}
            placeholder={setting?.format(value)}
            onChange={(event) => setValues({ ...values, [name]: event.target.value.trim() || undefined })}
          />
        );
      })}
      <Checkbox
        label="Upload and back up, if the cluster has tiered storage"
        defaultChecked={!!effective.settings.tier.value || effective.settings.tier.from === "default"}
        disabled={effective.settings.tier.from === "policy"}
        onChange={(event) => setValues({ ...values, tier: event.target.checked })}
      />
    </ConfirmRetention>
  );
}
