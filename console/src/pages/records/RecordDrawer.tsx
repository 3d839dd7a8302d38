import { Button, CopyButton, Drawer, Group, Stack, Switch, Text } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { memo, useState, type ReactNode } from "react";
import { useHref, useParams } from "react-router";
import { api, hasStatus, unwrap } from "@/api/client";
import { Facts, Link, Loaded, Notice } from "@/components";
import { saveFile } from "@/lib/download";
import { formatBytes, formatTime } from "@/lib/format";
import { offsetPath, partitionPath, recordPath, topicPath, useUrlState } from "@/lib/url";
import { topicQuery } from "../topics/topicQuery";
import {
  bytesOf,
  describeSchema,
  formatJson,
  headersOf,
  jsonOf,
  keyOf,
  printable,
  sizeOf,
  valueOf,
  type Content,
  type LogRecord,
} from "./content";
import { DeleteKey } from "./DeleteKey";
import { parsePlace, type Place } from "./place";
import classes from "./records.module.css";
import { useDecode, useView } from "./view";

// Laying out more than this would freeze the tab.
const VALUE_CHARACTERS = 100_000;
const FIELD_CHARACTERS = 1_000;
const HEADERS_SHOWN = 100;

/** "2026-03-01 14:05:09.042". A producer's timestamp may be no date at all, and then stays a number. */
export function formatExactTime(ms: number | null | undefined): string {
  const date = new Date(ms ?? NaN).toJSON() as string | null;
  return formatTime(ms) + (date?.slice(-5, -1) ?? "");
}

export function RecordDrawer({ record, onClose }: { record?: LogRecord; onClose: () => void }) {
  return <Frame onClose={onClose}>{record && <Details record={record} />}</Frame>;
}

/** The record that the URL names, if any. */
export function LinkedRecord({ topic }: { topic: string }) {
  const [id, setId] = useUrlState("record");
  const [at, setAt] = useUrlState("at");
  const place = parsePlace(at);
  const decode = useDecode();
  const query = useQuery({
    queryKey: ["record", topic, id, decode],
    queryFn: ({ signal }) =>
      unwrap(
        api.GET("/api/v1/topics/{topic}/records/{id}", {
          params: { path: { topic, id }, query: { decode } },
          signal,
        }),
      ),
    enabled: id !== "",
    meta: { manual: true },
  });
  if (at) {
    return (
      <Frame onClose={() => setAt(null)}>
        {place ? (
          <RecordAt key={at} topic={topic} {...place} />
        ) : (
          <Notice tone="warn">The link needs a partition and an offset, as in at=3:1842.</Notice>
        )}
      </Frame>
    );
  }
  return (
    <Frame onClose={() => setId(null)}>
      {id && <Loaded query={query}>{(record) => <Details record={record} />}</Loaded>}
    </Frame>
  );
}

function RecordAt(path: Place & { topic: string }) {
  const { topic, partition, offset } = path;
  const isFixed = useQuery(topicQuery(topic)).data?.kind === "fixed";
  const decode = useDecode();
  const query = useQuery({
    queryKey: ["record", path, decode],
    queryFn: ({ signal }) =>
      unwrap(
        api.GET("/api/v1/topics/{topic}/partitions/{partition}/offsets/{offset}", {
          params: { path, query: { decode } },
          signal,
        }),
      ),
    meta: { manual: true },
  });
  if (![404, 409, 410].some((status) => hasStatus(query.error, status))) {
    return <Loaded query={query}>{(record) => <Details record={record} />}</Loaded>;
  }
  return (
    <Stack>
      <Notice tone="info" title="No record here">
        {query.error?.message}
      </Notice>
      {isFixed && hasStatus(query.error, 410) && (
        <ReadOn topic={topic} partition={partition} offset={offset} />
      )}
      <Link to={topicPath(topic, "partitions")}>See the partitions and their offsets</Link>
    </Stack>
  );
}

/** A link to what follows a removed record, which may be the start of its partition. */
function ReadOn({ topic, partition, offset }: Place & { topic: string }) {
  const params = {
    path: { topic },
    query: { after: partition > 0 ? String(partition - 1) : undefined, limit: 1 },
  };
  const { data } = useQuery({
    queryKey: ["partitions", params],
    queryFn: ({ signal }) => unwrap(api.GET("/api/v1/topics/{topic}/partitions", { params, signal })),
  });
  const start = data?.items[0]?.start_offset;
  if (!start) return null;
  const from = BigInt(offset) < BigInt(start) ? start : offset;
  return <Link to={partitionPath(topic, partition, from)}>Read from the next record</Link>;
}

function Frame({ onClose, children }: { onClose: () => void; children: ReactNode }) {
  return (
    <Drawer
      opened={Boolean(children)}
      onClose={onClose}
      title="Record"
      position="right"
      size={640}
      padding="lg"
      closeButtonProps={{ "aria-label": "Close" }}
    >
      {children}
    </Drawer>
  );
}

const Details = memo(function Details({ record }: { record: LogRecord }) {
  const [{ raw }, setView] = useView();
  const { topic = "" } = useParams();
  const id = record.id ?? "";
  const [isDeleting, setDeleting] = useState(false);
  const { partition, offset } = record;
  const place = partition != null && offset ? { partition, offset } : undefined;
  // Unlike an offset, an id never names a record of a later topic with the same name.
  const path = recordPath(topic, id);
  const url = location.origin + useHref(path);
  const [isRaw, setRaw] = useState(false);
  const decoded: LogRecord = isRaw ? {} : record;
  const key = jsonOf(decoded.key_decoded) ?? keyOf(record);
  const stored = valueOf(record);
  const value = jsonOf(decoded.value_decoded) ?? stored;
  const headers = headersOf(record);
  const isCut = value.data.length > VALUE_CHARACTERS;
  const json = value.isBinary || isCut ? null : formatJson(value.data);
  const kind = record.tombstone ? "tombstone" : json ? "JSON" : value.isBinary ? "binary" : "text";
  const field = (content: Content) => printable(content, FIELD_CHARACTERS);
  const showKey = () =>
    setView({
      mode: "newest",
      raw,
      key: record.key ?? undefined,
      key_base64: record.key_base64 ?? undefined,
    });
  return (
    <Stack gap="lg">
      <Facts
        items={[
          ["Appended", formatExactTime(record.append_time)],
          ["Producer's timestamp", record.timestamp === -1 ? "None" : formatExactTime(record.timestamp)],
          place
            ? [
                "Position",
                <Link to={offsetPath(topic, place.partition, place.offset)}>
                  Partition {partition}, offset {offset}
                </Link>,
              ]
            : ["Range", record.range],
        ]}
      />
      <Section
        title="Id"
        actions={
          <>
            <Copy value={id}>Copy id</Copy>
            <Copy value={url}>Copy link</Copy>
            <Action onClick={() => setView({ mode: "oldest", raw, ...(place ?? { from_id: id }) })}>
              Read from here
            </Action>
          </>
        }
      >
        <Link to={path}>{id}</Link>
      </Section>
      {(jsonOf(record.key_decoded) ?? jsonOf(record.value_decoded)) && (
        <Switch label="Raw bytes" checked={isRaw} onChange={({ target }) => setRaw(target.checked)} />
      )}
      {key && (
        <Section
          title="Key"
          note={describeSchema(decoded.key_decoded)}
          decodeError={record.key_decoded?.error}
          actions={
            <>
              <Action onClick={showKey}>All records with this key</Action>
              <Action onClick={() => setDeleting(true)}>Delete key</Action>
            </>
          }
        >
          {field(key)}
        </Section>
      )}
      {isDeleting && (
        <DeleteKey topic={topic} record={record} onDeleted={showKey} onClose={() => setDeleting(false)} />
      )}
      {headers.length > 0 && (
        <Section
          title="Headers"
          note={headers.length > HEADERS_SHOWN && `the first ${HEADERS_SHOWN} of ${headers.length}`}
        >
          {headers.slice(0, HEADERS_SHOWN).map(([name, value], index) => (
            <div key={index}>
              <span className={classes.name}>{field(name)}</span>: {value ? field(value) : <em>null</em>}
            </div>
          ))}
        </Section>
      )}
      <Section
        title="Value"
        decodeError={record.value_decoded?.error}
        note={`${describeSchema(decoded.value_decoded) ?? kind}, ${formatBytes(sizeOf(stored))}${isCut ? ", only the start is shown" : ""}`}
        actions={
          <>
            <Copy value={value.isBinary ? btoa(value.data) : value.data}>
              {value.isBinary ? "Copy as base64" : "Copy"}
            </Copy>
            <Action onClick={() => download(value)}>Download</Action>
          </>
        }
      >
        {json?.map(({ text, kind }, index) =>
          kind ? (
            <span key={index} className={classes[kind]}>
              {text}
            </span>
          ) : (
            text
          ),
        ) ?? printable(value, VALUE_CHARACTERS)}
      </Section>
    </Stack>
  );
});

function Section(props: {
  title: string;
  note?: ReactNode;
  decodeError?: string | null;
  actions?: ReactNode;
  children: ReactNode;
}) {
  return (
    <section aria-label={props.title}>
      <Group gap="xs" mb={6}>
        <Text fw={600} size="sm">
          {props.title}
        </Text>
        <Text c="dimmed" size="xs" flex={1}>
          {props.note}
        </Text>
        {props.actions}
      </Group>
      <div className={classes.block}>{props.children}</div>
      {props.decodeError && (
        <Text size="sm" mt={6} style={{ overflowWrap: "anywhere" }}>
          Not decoded: {printable({ data: props.decodeError, isBinary: false }, FIELD_CHARACTERS)}
        </Text>
      )}
    </section>
  );
}

function Action(props: { onClick: () => void; children: ReactNode }) {
  return <Button size="xs" variant="default" {...props} />;
}

/** Browsers offer the clipboard only over HTTPS and on localhost. */
function Copy({ value, children }: { value: string; children: string }) {
  if (!isSecureContext) return null;
  return (
    <CopyButton value={value}>
      {({ copied, copy }) => <Action onClick={copy}>{copied ? "Copied" : children}</Action>}
    </CopyButton>
  );
}

function download(value: Content) {
  saveFile(value.isBinary ? "value.bin" : "value.txt", [bytesOf(value)]);
}
