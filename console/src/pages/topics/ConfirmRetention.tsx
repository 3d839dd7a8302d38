import { useMutation } from "@tanstack/react-query";
import type { ComponentProps } from "react";
import { ApiError, type Schema } from "@/api/client";
import { Confirm, Notice } from "@/components";
import { formatBytes, plural } from "@/lib/format";

interface Props extends ComponentProps<typeof Confirm> {
  /** The form's values. A preview counts only while they stay the same. */
  change: unknown;
  preview: () => Promise<Schema<"RetentionPreview">>;
}

function amountOf({ cause, records, bytes, may_be_more }: Schema<"RetentionLoss">): string {
  const more = may_be_more ? ", and perhaps more that cannot be measured" : "";
  return {
    retention: `: ${plural(records, "record")}, ${formatBytes(bytes)}${more}`,
    compaction: `: up to ${plural(records, "record")}${more}`,
    tombstones: "",
  }[cause];
}

/** Confirms a change of settings. If it would delete records or have no effect, the first submit only says so. */
export function ConfirmRetention({ change, preview, mutation, onConfirm, children, ...props }: Props) {
  const values = JSON.stringify([change]);
  const check = useMutation<Schema<"RetentionPreview">, Error, string>({ mutationFn: preview });
  const current = check.variables === values ? check : undefined;
  const losses = current?.data?.topics ?? [];
  const risks = current?.data?.risks ?? [];
  const ignored = current?.data?.ignored ?? [];
  const isUnknown = current?.error instanceof ApiError && current.error.status >= 500;
  const word = losses.length || isUnknown ? "delete" : risks.length ? "apply" : undefined;
  const warning = losses.length
    ? "Apply and delete records"
    : word || ignored.length
      ? "Apply anyway"
      : undefined;
  function submit() {
    if (warning) onConfirm();
    else
      check.mutate(values, {
        onSuccess: (found) =>
          !found.topics.length && !found.risks?.length && !found.ignored?.length && onConfirm(),
      });
  }
  return (
    <Confirm
      {...props}
      confirmLabel={warning ?? props.confirmLabel}
      typeToConfirm={word}
      mutation={{
        ...mutation,
        isPending: mutation.isPending || check.isPending,
        error: mutation.error ?? current?.error ?? null,
      }}
      onConfirm={submit}
    >
      <fieldset disabled={check.isPending} style={{ display: "contents" }}>
        {children}
      </fieldset>
      {[...Map.groupBy(losses, (loss) => loss.effect)].map(([effect, group]) => (
        <Notice key={effect} tone="warn">
          After this change, {effect}:
          <ul>
            {group.map((loss) => (
              <li key={loss.topic}>
                <b>{loss.topic}</b>
                {amountOf(loss)}
              </li>
            ))}
          </ul>
        </Notice>
      ))}
      {ignored.map((text) => (
        <Notice key={text} tone="warn">
          {text}.
        </Notice>
      ))}
      {risks.map((risk) => (
        <Notice key={risk} tone="warn">
          After this change, {risk}.
        </Notice>
      ))}
      {isUnknown && <Notice tone="warn">The broker cannot tell which records this change deletes.</Notice>}
    </Confirm>
  );
}
