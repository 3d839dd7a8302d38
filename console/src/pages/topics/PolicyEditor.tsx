import { Box, Group, NativeSelect, Text, TextInput } from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { api, unwrap, type Schema } from "@/api/client";
import { Notice } from "@/components";
import { ConfirmRetention } from "./ConfirmRetention";
import { SETTINGS, type Overrides, type Setting, type Value } from "./policySettings";

type Policy = Schema<"Policy">;

/** Edits `policy`, or creates one. */
export function PolicyEditor({ policy, onClose }: { policy?: Policy; onClose: () => void }) {
  const [name, setName] = useState(policy?.name ?? "");
  const [overrides, setOverrides] = useState<Overrides>(policy?.settings ?? {});
  const params = { path: { name } };
  const body = overrides as Policy["settings"];
  const save = useMutation({
    async mutationFn() {
      // PUT would replace another policy of this name, and change the retention of its topics.
      if (!policy && (await api.GET("/api/v1/policies/{name}", { params })).data)
        throw new Error("A policy with this name exists. Edit it instead.");
      await unwrap(api.PUT("/api/v1/policies/{name}", { params, body }));
    },
    meta: { success: "Policy saved" },
  });
  return (
    <ConfirmRetention
      title={policy ? `Edit ${policy.name}` : "Create a policy"}
      confirmLabel="Save"
      size={720}
      change={[name, body]}
      preview={() => unwrap(api.POST("/api/v1/policies/{name}/preview", { params, body }))}
      disabled={!name}
      mutation={save}
      onConfirm={save.mutate}
      onClose={onClose}
    >
      {!policy && (
        <TextInput
          label="Name"
          value={name}
          onChange={(event) => setName(event.target.value)}
          data-autofocus
        />
      )}
      {SETTINGS.map((setting) => (
        <Field
          key={setting.key}
          setting={setting}
          value={overrides[setting.key]}
          onChange={(value) => setOverrides({ ...overrides, [setting.key]: value })}
        />
      ))}
      {policy && <Notice tone="warn">This applies to every topic that uses the policy.</Notice>}
    </ConfirmRetention>
  );
}

interface FieldProps<V> {
  setting: Setting;
  value: V;
  onChange: (value: V) => void;
}

function Field({ setting, value, onChange }: FieldProps<Value | undefined>) {
  const choices: Record<string, Value | undefined> = {
    Default: undefined,
    Off: setting.off,
    On: setting.initial,
  };
  const choice = value === undefined ? "Default" : value === setting.off ? "Off" : "On";
  return (
    <Group gap="xs">
      <Box flex={1}>
        {setting.label}
        <Text size="xs" c="dimmed">
          {setting.effect}
        </Text>
      </Box>
      {typeof value === "number" && <Amount setting={setting} value={value} onChange={onChange} />}
      {typeof value === "string" && (
        <TextInput
          aria-label={`${setting.label}: value`}
          required
          value={value}
          onChange={(event) => onChange(event.target.value)}
        />
      )}
      <NativeSelect
        aria-label={setting.label}
        data={Object.keys(choices)}
        value={choice}
        onChange={(event) => onChange(choices[event.target.value])}
      />
    </Group>
  );
}

function Amount({ setting: { label, units = {} }, value, onChange }: FieldProps<number>) {
  const [unit, setUnit] = useState(Object.values(units).findLast((size) => value % size === 0) ?? 1);
  return (
    <>
      <TextInput
        aria-label={`${label}: value`}
        type="number"
        min={0}
        required
        w={110}
        defaultValue={value / unit}
        onChange={(event) => onChange(Number(event.target.value) * unit)}
      />
      <NativeSelect
        aria-label={`${label}: unit`}
        data={Object.entries(units).map(([label, size]) => ({ label, value: String(size) }))}
        value={unit}
        onChange={(event) => {
          const size = Number(event.target.value);
          setUnit(size);
          onChange((value / unit) * size);
        }}
      />
    </>
  );
}
