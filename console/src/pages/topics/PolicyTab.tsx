import { Group, Text } from "@mantine/core";
import { useMutation, useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { useParams } from "react-router";
import { api, unwrap, type Schema } from "@/api/client";
import {
  ActionButton,
  Confirm,
  DataTable,
  Empty,
  Pager,
  Panel,
  Quiet,
  Status,
  type Column,
} from "@/components";
import { usePaging } from "@/lib/url";
import { ConfirmRetention } from "./ConfirmRetention";
import { LimitsEditor } from "./LimitsEditor";
import { PolicyEditor } from "./PolicyEditor";
import { describeOverrides, SETTINGS, type Setting } from "./policySettings";
import { topicQuery } from "./topicQuery";

type Policy = Schema<"Policy">;
type Dialog = { kind: "bind" | "edit" | "limits"; policy?: Policy } | { kind: "delete"; policy: Policy };

const SOURCES = {
  topic: <Status tone="info">This topic</Status>,
  policy: <Status tone="info">Policy</Status>,
  default: <Quiet>Cluster default</Quiet>,
  undefined: <Status tone="warn">Undefined policy</Status>,
};

function settingColumns({ settings }: Schema<"TopicPolicy">): Column<Setting>[] {
  return [
    { header: "Setting", accessorKey: "label" },
    {
      header: "In effect",
      cell: ({ row }) => <b>{row.original.format(settings[row.original.key]?.value ?? null)}</b>,
    },
    { header: "From", cell: ({ row }) => SOURCES[settings[row.original.key]?.from ?? "default"] },
    { header: "Meaning", accessorKey: "effect" },
  ];
}

function Warnings({ warnings = [] }: { warnings?: string[] }) {
  return warnings.map((warning) => (
    <Text key={warning} component="div" size="sm">
      <Status tone="warn">Warning</Status> {warning}
    </Text>
  ));
}

/** The retention in effect for a topic, and the policies that it can use. */
export function PolicyTab() {
  const { topic = "" } = useParams();
  const [dialog, setDialog] = useState<Dialog>();
  const close = () => setDialog(undefined);
  const paging = usePaging();
  const params = { path: { topic } };
  const query = { after: paging.after, limit: paging.limit };
  const effective = useQuery({
    queryKey: ["topic-policy", topic],
    queryFn: ({ signal }) => unwrap(api.GET("/api/v1/topics/{topic}/policy", { params, signal })),
  });
  const { data: setup } = useQuery(topicQuery(topic));
  const policies = useQuery({
    queryKey: ["policies", query],
    queryFn: ({ signal }) => unwrap(api.GET("/api/v1/policies", { params: { query }, signal })),
  });
  const bind = useMutation({
    mutationFn: (policy?: string) =>
      policy
        ? unwrap(api.PUT("/api/v1/topics/{topic}/policy", { params, body: { policy } }))
        : unwrap(api.DELETE("/api/v1/topics/{topic}/policy", { params })),
    meta: { success: "Policy changed" },
  });
  const remove = useMutation({
    mutationFn: (name: string) =>
      unwrap(api.DELETE("/api/v1/policies/{name}", { params: { path: { name } } })),
    meta: { success: "Policy deleted" },
  });
  const bound = effective.data?.policy;
  const button = { size: "xs", variant: "default" } as const;
  const columns: Column<Policy>[] = [
    { header: "Policy", accessorKey: "name" },
    {
      header: "Overrides",
      cell: ({ row }) => (
        <>
          {describeOverrides(row.original.settings)}
          <Warnings {...row.original} />
        </>
      ),
    },
    {
      header: "Actions",
      meta: { numeric: true },
      cell({ row: { original: policy } }) {
        const inUse = policy.name === bound && "This topic uses the policy.";
        return (
          <Group gap="xs" justify="end" wrap="nowrap">
            <ActionButton
              {...button}
              needs="operator"
              disabledReason={inUse}
              onClick={() => setDialog({ kind: "bind", policy })}
            >
              Use for this topic
            </ActionButton>
            <ActionButton {...button} needs="admin" onClick={() => setDialog({ kind: "edit", policy })}>
              Edit
            </ActionButton>
            <ActionButton
              {...button}
              needs="admin"
              disabledReason={inUse}
              onClick={() => setDialog({ kind: "delete", policy })}
            >
              Delete
            </ActionButton>
          </Group>
        );
      },
    },
  ];
  return (
    <>
      <Warnings {...effective.data} />
      <Warnings warnings={effective.data?.overridden} />
      <Warnings warnings={setup?.ignored} />
      <Panel
        flush
        title="Retention in effect"
        query={effective}
        description={
          effective.data && (bound ? `This topic uses the policy ${bound}.` : "This topic has no policy.")
        }
        actions={
          <Group gap="xs">
            {bound && (
              <ActionButton {...button} needs="operator" onClick={() => setDialog({ kind: "bind" })}>
                Unbind policy
              </ActionButton>
            )}
            <ActionButton {...button} needs="admin" onClick={() => setDialog({ kind: "limits" })}>
              Edit limits
            </ActionButton>
          </Group>
        }
      >
        {(data) => (
          <DataTable label="Settings in effect" columns={settingColumns(data)} rows={[...SETTINGS]} />
        )}
      </Panel>
      <Panel
        flush
        title="Policies"
        description="Named overrides that topics can share"
        query={policies}
        actions={
          <ActionButton {...button} needs="admin" onClick={() => setDialog({ kind: "edit" })}>
            Create policy
          </ActionButton>
        }
        empty={({ policies }) =>
          !policies.length &&
          !paging.after && <Empty title="No policies yet">Create one to share settings between topics.</Empty>
        }
      >
        {({ policies, next }) => (
          <>
            <DataTable label="Policies" columns={columns} rows={policies} rowId={({ name }) => name} />
            <Pager paging={paging} next={next} />
          </>
        )}
      </Panel>
      {dialog?.kind === "edit" && <PolicyEditor policy={dialog.policy} onClose={close} />}
      {dialog?.kind === "limits" && effective.data && (
        <LimitsEditor topic={topic} effective={effective.data} onClose={close} />
      )}
      {dialog?.kind === "bind" && (
        <ConfirmRetention
          title={`Use ${dialog.policy?.name ?? "no policy"} for ${topic}`}
          confirmLabel="Apply"
          change={dialog.policy}
          preview={() =>
            unwrap(
              api.POST("/api/v1/topics/{topic}/policy/preview", {
                params,
                body: { policy: dialog.policy?.name },
              }),
            )
          }
          mutation={bind}
          onConfirm={() => bind.mutate(dialog.policy?.name)}
          onClose={close}
        >
          {describeOverrides(dialog.policy?.settings ?? {})}
        </ConfirmRetention>
      )}
      {dialog?.kind === "delete" && (
        <Confirm
          title={`Delete ${dialog.policy.name}`}
          confirmLabel="Delete"
          destructive
          mutation={remove}
          onConfirm={() => remove.mutate(dialog.policy.name)}
          onClose={close}
        >
          The policy’s settings are lost. The broker refuses this while a topic uses the policy.
        </Confirm>
      )}
    </>
  );
}
