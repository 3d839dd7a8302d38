import { Button, Group, SegmentedControl, Switch, TextInput } from "@mantine/core";
import { useHotkeys } from "@mantine/hooks";
import { Braces, KeyRound, Search } from "lucide-react";
import { useRef, useState, type ReactNode } from "react";
import { formatTime } from "@/lib/format";
import { useSession } from "@/session/session";
import { PartitionInput } from "../topics/PartitionInput";
import { MODES, type View } from "./view";

interface Props {
  topic: string;
  view: View;
  onChange: (view: View) => void;
  children: ReactNode;
}

/** Applies its fields on Enter and not while typing, because a search can read the entire topic. */
export function Toolbar({ topic, view, onChange, children }: Props) {
  const { has_schema_registry } = useSession();
  const applied = JSON.stringify(view);
  const [edits, setEdits] = useState({ applied, view });
  if (edits.applied !== applied) setEdits({ applied, view });
  const draft = edits.view;
  const edit = (name: keyof View, value: string) =>
    setEdits({ applied, view: { ...draft, [name]: value || undefined } });
  const keyField = draft.key_base64 === undefined ? "key" : "key_base64";
  const search = useRef<HTMLInputElement>(null);
  useHotkeys([["/", () => search.current?.select()]]);

  return (
    <form
      role="search"
      aria-label="Records"
      onSubmit={(event) => {
        event.preventDefault();
        onChange({ ...draft, from: (draft.from && new Date(draft.from).toJSON()) ?? undefined });
      }}
    >
      <Group align="end" gap="xs">
        <SegmentedControl
          aria-label="Order"
          bd="1px solid var(--mantine-color-default-border)"
          data={[...MODES]}
          value={view.mode}
          onChange={(mode) =>
            onChange({
              ...draft,
              from: view.from,
              from_id: undefined,
              offset: undefined,
              mode: mode as View["mode"],
            })
          }
        />
        {view.mode !== "live" && (
          <TextInput
            type="datetime-local"
            step={1}
            label={view.mode === "newest" ? "Before" : "From"}
            value={draft.from === view.from ? localTime(view.from) : (draft.from ?? "")}
            onChange={({ target }) => edit("from", target.value)}
          />
        )}
        <PartitionInput
          topic={topic}
          w={90}
          placeholder="All"
          value={draft.partition}
          onChange={(partition) => setEdits({ applied, view: { ...draft, partition, offset: undefined } })}
        />
        <Group ml="auto">
          {has_schema_registry && (
            <Switch
              label="Raw bytes"
              checked={view.raw ?? false}
              onChange={({ target }) =>
                onChange({ ...draft, from: view.from, raw: target.checked || undefined })
              }
            />
          )}
          {children}
        </Group>
      </Group>
      <Group align="end" gap="xs" mt="xs">
        <TextInput
          type="search"
          flex="1 1 9rem"
          label={keyField === "key" ? "Key" : "Key (base64)"}
          placeholder="Exact match"
          leftSection={<KeyRound size={15} />}
          value={draft[keyField] ?? ""}
          onChange={({ target }) => edit(keyField, target.value)}
        />
        <TextInput
          ref={search}
          type="search"
          flex="1 1 9rem"
          label="Contains"
          placeholder="Any text"
          leftSection={<Search size={15} />}
          value={draft.contains ?? ""}
          onChange={({ target }) => edit("contains", target.value)}
        />
        <TextInput
          type="search"
          flex="1 1 9rem"
          label="JSON field"
          placeholder="user.id"
          leftSection={<Braces size={15} />}
          value={draft.field ?? ""}
          onChange={({ target }) => edit("field", target.value)}
        />

        <TextInput
          type="search"
          flex="1 1 9rem"
          label="Equals"
          disabled={!draft.field}
          placeholder="Any value"
          value={draft.equals ?? ""}
          onChange={({ target }) => edit("equals", target.value)}
        />
        <Button type="submit" variant="default">
          Search
        </Button>
      </Group>
    </form>
  );
}

/** A time as the value of a `datetime-local` input. */
function localTime(time = ""): string {
  const ms = Date.parse(time);
  return Number.isNaN(ms) ? "" : formatTime(ms).replace(" ", "T");
}
