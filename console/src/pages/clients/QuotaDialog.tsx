import { SimpleGrid, TextInput } from "@mantine/core";
import { useMutation, useQuery } from "@tanstack/react-query";
import { useState, type ReactNode } from "react";
import { api, unwrap } from "@/api/client";
import { Confirm, ErrorNotice, listNames, Notice } from "@/components";
import { describeEntity, isSameEntity, parseRate, RATES, type Entity } from "./quota";

export function useQuotas() {
  return useQuery({
    queryKey: ["quotas"],
    queryFn: ({ signal }) => unwrap(api.GET("/api/v1/quotas", { signal })),
    select: ({ quotas }) => quotas,
  });
}

interface Props {
  entity: Entity;
  onClose: () => void;
  disabled?: boolean;
  /** The fields that choose the entity. */
  children?: ReactNode;
}

/** Edits the quotas of one entity. It sends only the edited fields, so it reverts nobody's change. */
export function QuotaDialog({ entity, onClose, disabled, children }: Props) {
  const quotas = useQuotas();
  const [edits, setEdits] = useState<Record<string, string>>({});
  const current = quotas.data?.find((quota) => isSameEntity(quota.entity, entity))?.rates;
  const fields = RATES.filter(({ name }) => (name === "connection_creation_rate") === "ip" in entity);
  const edited = fields.filter(({ name }) => name in edits);
  const rates: Record<string, number | null> = {};
  for (const { name } of edited) {
    const rate = parseRate(name, edits[name] ?? "");
    if (rate !== undefined) rates[name] = rate;
  }
  const narrower = (quotas.data ?? [])
    .map((quota) => quota.entity)
    .filter(
      (other) =>
        "user" in other && "client-id" in other && isSameEntity(entity, { user: other.user ?? null }),
    );
  const save = useMutation({
    mutationFn: () => unwrap(api.PATCH("/api/v1/quotas", { body: { entity, rates } })),
    meta: { success: "Quota saved" },
  });
  return (
    <Confirm
      title={`Quota of ${describeEntity(entity)}`}
      confirmLabel="Save quota"
      disabled={disabled || edited.length === 0 || edited.some(({ name }) => !(name in rates))}
      mutation={save}
      onConfirm={save.mutate}
      onClose={onClose}
    >
      {children}
      <div>
        Each rate is per second and node, and applies to open connections too. Clear a field to remove its
        limit.
      </div>
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        {fields.map(({ name, label, hint }, index) => (
          <TextInput
            key={name}
            label={label}
            description={hint}
            inputWrapperOrder={["label", "input", "description", "error"]}
            value={edits[name] ?? current?.[name] ?? ""}
            error={name in edits && !(name in rates) && "Enter a rate above zero"}
            onChange={(event) => setEdits({ ...edits, [name]: event.target.value })}
            data-autofocus={index === 0 || undefined}
          />
        ))}
      </SimpleGrid>
      {narrower.length > 0 && (
        <Notice tone="warn">These quotas take precedence: {listNames(narrower.map(describeEntity))}.</Notice>
      )}
      <ErrorNotice title="The current quotas are unknown" error={quotas.error} />
    </Confirm>
  );
}
