import { Group, NativeSelect, Switch, Text, TextInput } from "@mantine/core";
import { useMutation, useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { api, unwrap, type Schema } from "@/api/client";
import {
  ActionButton,
  DataTable,
  Link,
  Message,
  Notice,
  Panel,
  Quiet,
  SearchInput,
  Status,
  type Column,
} from "@/components";
import { formatBytes, formatDuration, humanize } from "@/lib/format";
import { useUrlState } from "@/lib/url";
import { ConfirmRetention } from "@/pages/topics/ConfirmRetention";
import { useCluster } from "./queries";

type Setting = Schema<"ConfigValue">;
type Scope = (typeof SCOPES)[number];

interface Target {
  scope: Scope;
  name: string;
}

const SCOPES = ["cluster", "node", "topic", "policy", "group"] as const;

export function liveSettingsPath(scope: Scope, name: string): string {
  return `/cluster/live-settings?${new URLSearchParams({ scope, name })}`;
}

function paramsOf({ scope, name }: Target) {
  return { query: scope === "cluster" ? {} : { [scope]: name } };
}

function describe({ scope, name }: Target): string {
  return scope === "cluster" ? "the cluster" : `${scope} ${name}`;
}

/** Every setting that changes without a restart. */
export function LiveSettings() {
  const [wanted, setScope] = useUrlState("scope", "cluster");
  const [name, setName] = useUrlState("name");
  const scope = SCOPES.find((scope) => scope === wanted) ?? "cluster";
  const nodes = useCluster().data?.nodes.map((node) => node.name) ?? [];
  return (
    <>
      <Group gap="xs" align="end">
        <NativeSelect
          label="Scope"
          data={SCOPES.map((value) => ({
            value,
            label: value === "group" ? "Kafka group" : humanize(value),
          }))}
          value={scope}
          onChange={(event) => {
            setScope(event.target.value);
            setName(null);
          }}
        />
        {scope === "node" ? (
          <NativeSelect
            aria-label="Node"
            data={[{ value: "", label: "Choose a node" }, ...nodes]}
            value={name}
            onChange={(event) => setName(event.target.value)}
          />
        ) : (
          scope !== "cluster" && (
            <SearchInput label={`Exact name of the ${scope}`} value={name} onChange={setName} />
          )
        )}
      </Group>
      {(scope === "cluster" || name) && <SettingsTable key={`${scope} ${name}`} scope={scope} name={name} />}
    </>
  );
}

/** The settings of one scope, by Kafka's names, with their editor. */
export function SettingsTable(target: Target) {
  const [search, setSearch] = useUrlState("search");
  const [onlyOwn, setOnlyOwn] = useUrlState("own");
  const [dialog, setDialog] = useState<{ setting: Setting; resets: boolean }>();
  const config = useQuery({
    queryKey: ["config", target],
    queryFn: ({ signal }) => unwrap(api.GET("/api/v1/config", { params: paramsOf(target), signal })),
  });
  const isOwn = ({ source, overridden }: Setting) =>
    source === (target.scope === "node" ? "broker" : target.scope) ||
    (target.scope === "topic" && source !== "cluster" && overridden !== null);
  const isShown = (setting: Setting) =>
    setting.name.includes(search.toLowerCase()) &&
    (isOwn(setting) || (!onlyOwn && (setting.has_effect || !!search)));
  const button = {
    needs: target.scope === "group" ? "operator" : "admin",
    size: "xs",
    variant: "default",
  } as const;
  const columns: Column<Setting>[] = [
    {
      header: "Setting",
      accessorKey: "name",
      cell: ({ row }) => (
        <Text ff="monospace" fz={13}>
          {row.original.name}
        </Text>
      ),
    },
    {
      header: "In effect",
      cell: ({ row: { original: setting } }) => (
        <>
          <Text ff="monospace" fz={13} maw={300}>
            {setting.why_ignored ? "–" : withUnit(setting.name, setting.capped_at ?? setting.value)}
          </Text>
          {setting.capped_at && (
            <Text size="xs" c="dimmed">
              Capped by the node. Set to {withUnit(setting.name, setting.value)}
            </Text>
          )}
          {setting.why_ignored && (
            <Text size="xs" c="dimmed" maw={300}>
              {setting.why_ignored}
            </Text>
          )}
          {setting.overridden !== null && (
            <Text size="xs" c="dimmed">
              Overrides {withUnit(setting.name, setting.overridden)}
            </Text>
          )}
          {Object.entries(config.data?.brokers ?? {})
            .filter(([, own]) => setting.name in own)
            .map(([node, own]) => (
              <Link key={node} to={liveSettingsPath("node", node)} display="block" fz="xs">
                {node} has {own[setting.name]}
              </Link>
            ))}
        </>
      ),
    },
    {
      header: "Source",
      accessorKey: "source",
      cell: ({ row: { original: setting } }) => (
        <Group gap={6}>
          {isOwn(setting) ? (
            <Status tone="info">{humanize(setting.source)}</Status>
          ) : (
            <Quiet>{humanize(setting.source)}</Quiet>
          )}
          {!setting.has_effect && <Status tone="warn">No effect</Status>}
        </Group>
      ),
    },
    {
      header: "Actions",
      meta: { numeric: true },
      cell: ({ row: { original: setting } }) => (
        <Group gap="xs" justify="end" wrap="nowrap">
          {isOwn(setting) && (
            <ActionButton {...button} onClick={() => setDialog({ setting, resets: true })}>
              Reset
            </ActionButton>
          )}
          <ActionButton {...button} onClick={() => setDialog({ setting, resets: false })}>
            Edit
          </ActionButton>
        </Group>
      ),
    },
  ];
  return (
    <>
      {config.data?.warnings.map((warning) => (
        <Notice key={warning} tone="warn">
          <Message>{warning}</Message>
        </Notice>
      ))}
      <Panel
        flush
        title={`Live settings of ${describe(target)}`}
        description="A change needs no restart, and lasts until you reset it."
        query={config}
        actions={
          <>
            <Switch
              label="Only those set here"
              mr="xs"
              checked={!!onlyOwn}
              onChange={(event) => setOnlyOwn(event.target.checked ? "true" : null)}
            />
            <SearchInput label="Search settings" value={search} onChange={setSearch} />
          </>
        }
      >
        {({ settings }) => (
          <DataTable label="Live settings" columns={columns} rows={settings.filter(isShown)} pageSize={20} />
        )}
      </Panel>
      {dialog && <Editor target={target} {...dialog} onClose={() => setDialog(undefined)} />}
    </>
  );
}

/** "7200000 (2 h)" */
function withUnit(name: string, value: string): string {
  const amount = Number(value);
  const format = name.endsWith(".ms") ? formatDuration : name.endsWith(".bytes") && formatBytes;
  return format && amount >= 1000 && Number.isSafeInteger(amount)
    ? `${value} (${format(amount)})`
    : value || "–";
}

function Editor({
  target,
  setting,
  resets,
  onClose,
}: {
  target: Target;
  setting: Setting;
  resets: boolean;
  onClose: () => void;
}) {
  const { name } = setting;
  const [value, setValue] = useState(setting.value);
  const request = { params: paramsOf(target), body: { settings: { [name]: resets ? null : value } } };
  const save = useMutation({
    mutationFn: () => unwrap(api.PATCH("/api/v1/config", request)),
    meta: { success: "Setting saved" },
  });
  const example = name.endsWith(".ms") ? "30s or 7d" : name.endsWith(".bytes") && "512KiB or 10GB";
  return (
    <ConfirmRetention
      title={`${resets ? "Reset" : "Change"} a setting of ${describe(target)}`}
      confirmLabel={resets ? "Reset" : "Save"}
      change={request.body}
      preview={() => unwrap(api.POST("/api/v1/config/preview", request))}
      mutation={save}
      onConfirm={save.mutate}
      onClose={onClose}
    >
      {resets ? (
        <div>The inherited value of {name} applies again.</div>
      ) : (
        <TextInput
          label={name}
          description={example && `A plain number, or with a unit such as ${example}`}
          value={value}
          onChange={(event) => setValue(event.target.value)}
          data-autofocus
        />
      )}
    </ConfirmRetention>
  );
}
