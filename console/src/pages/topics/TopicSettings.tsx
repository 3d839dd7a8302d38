import { Code, TextInput } from "@mantine/core";
import { useMutation, useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { api, unwrap } from "@/api/client";
import { ActionButton, Facts, Link, Panel } from "@/components";
import { liveSettingsPath } from "@/pages/cluster/LiveSettings";
import { ConfirmRetention } from "./ConfirmRetention";
import { topicQuery } from "./topicQuery";

/** What is set on the topic itself, through either protocol. */
export function TopicSettings({ topic }: { topic: string }) {
  const query = useQuery({ ...topicQuery(topic), select: ({ settings }) => Object.entries(settings) });
  const [editing, setEditing] = useState(false);
  return (
    <>
      <Panel
        title="Topic settings"
        description="Set on this topic, by Kafka’s names"
        query={query}
        empty={(settings) => !settings.length && "None"}
        actions={
          <>
            <Link to={liveSettingsPath("topic", topic)}>All settings</Link>
            <ActionButton needs="admin" size="xs" variant="default" onClick={() => setEditing(true)}>
              Change a setting
            </ActionButton>
          </>
        }
      >
        {(settings) => <Facts items={settings.map(([name, value]) => [name, <Code>{value}</Code>])} />}
      </Panel>
      {editing && <Editor topic={topic} onClose={() => setEditing(false)} />}
    </>
  );
}

function Editor({ topic, onClose }: { topic: string; onClose: () => void }) {
  const [name, setName] = useState("");
  const [value, setValue] = useState("");
  const settings = { [name]: value === "default" ? null : value };
  const request = { params: { path: { topic } }, body: { settings } };
  const save = useMutation({
    mutationFn: () => unwrap(api.PATCH("/api/v1/topics/{topic}", request)),
    meta: { success: "Setting saved" },
  });
  return (
    <ConfirmRetention
      title={`Change a setting of ${topic}`}
      confirmLabel="Save"
      disabled={!name || !value}
      change={settings}
      preview={() => unwrap(api.POST("/api/v1/topics/{topic}/preview", request))}
      mutation={save}
      onConfirm={save.mutate}
      onClose={onClose}
    >
      <TextInput
        label="Name"
        placeholder="max.message.bytes"
        onChange={(event) => setName(event.target.value.trim())}
        data-autofocus
      />
      <TextInput
        label="Value"
        description="As in Kafka, or default to remove the setting"
        onChange={(event) => setValue(event.target.value.trim())}
      />
      {name === "cleanup.policy" &&
        value.includes("compact") &&
        "Compaction permanently deletes all but the last record of each key."}
    </ConfirmRetention>
  );
}
