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

/** Confirms a change of limits. If it would delete records, the first submit only shows them. */
export function ConfirmRetention({ change, preview, mutation, onConfirm, children, ...props }: Props) {
  const values = JSON.stringify([change]);
  const check = useMutation<Schema<"RetentionPreview">, Error, string>({ mutationFn: preview });
  const current = check.variables === values ? check : undefined;
  const losses = current?.data?.topics ?? [];
  const risks = current?.data?.risks ?? [];
  const isUnknown = current?.error instanceof ApiError && current.error.status >= 500;
  const warning = losses.length
    ? "Apply and delete records"
    : isUnknown || risks.length
      ? "Apply anyway"
      : undefined;
  function submit() {
    if (warning) onConfirm();
    else
      check.mutate(values, {
        onSuccess: (found) => !found.topics.length && !found.risks?.length && onConfirm(),
      });
  }
  return (
    <Confirm
      {...props}
      confirmLabel={warning ?? props.confirmLabel}
      typeToConfirm={warning && (losses.length || isUnknown ? "delete" : "apply")}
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
      {losses.length > 0 && (
        <Notice tone="warn">
          After this change, retention permanently deletes these records, even if a group has not read them:
          <ul>
            {losses.map(({ topic, records, bytes, may_be_more }) => (
              <li key={topic}>
                <b>{topic}</b>: {plural(records, "record")}, {formatBytes(bytes)}
                {may_be_more && ", and perhaps more that cannot be measured"}
              </li>
            ))}
          </ul>
        </Notice>
      )}
      {risks.map((risk) => (
        <Notice key={risk} tone="warn">
          After this change, {risk}.
        </Notice>
      ))}
      {isUnknown && <Notice tone="warn">The broker cannot tell which records this change deletes.</Notice>}
    </Confirm>
  );
}
