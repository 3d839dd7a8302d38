import { Mark, Table, Text, UnstyledButton } from "@mantine/core";
import { memo, useState, type ReactNode } from "react";
import { ErrorNotice, Notice } from "@/components";
import { formatBytes, plural } from "@/lib/format";
import { jsonOf, keyOf, printable, sizeOf, valueOf, type Content, type LogRecord } from "./content";
import { formatExactTime, RecordDrawer } from "./RecordDrawer";
import classes from "./records.module.css";
import type { Results } from "./results";

const PREVIEW_CHARACTERS = 240;
const CHARACTERS_BEFORE_MATCH = 32;

export function describeScan(results: Results): string {
  return `scanned ${plural(results.scanned_records, "record")} (${formatBytes(results.scanned_bytes)})`;
}

interface Props {
  results: Results;
  highlight?: string;
  error: unknown;
  onRetry?: () => void;
  empty: ReactNode;
}

/** The records of a scan or a tail, with what is missing from them. */
export function RecordList({ results, highlight, error, onRetry, empty }: Props) {
  const [opened, setOpened] = useState<LogRecord>();
  const { rows, expired, lost, lost_unknown, undecoded_records } = results;
  const offsetDigits = Math.max(0, ...rows.map(({ record }) => record.offset?.length ?? 0));
  const hasOffsets = offsetDigits > 0;
  return (
    <>
      <div className={classes.notices}>
        <ErrorNotice title="Could not read records" error={error} onRetry={onRetry} />
        {(lost > 0 || lost_unknown) && (
          <Notice tone="bad" title="Records are missing here">
            This read passed over {lost_unknown ? "an unknown number of records" : plural(lost, "record")}{" "}
            that no replica has intact.
          </Notice>
        )}
        {undecoded_records > 0 && (
          <Notice tone="info">
            {plural(undecoded_records, "record")} could not be decoded. Such a key or value is shown and
            searched as raw bytes. Open its record to see why.
          </Notice>
        )}
        {expired > 0 && (
          <Notice tone="info">
            This read passed over {plural(expired, "record")} that retention has deleted.
          </Notice>
        )}
      </div>
      {rows.length === 0 ? (
        !error && empty
      ) : (
        <Table.ScrollContainer minWidth={760} type="native">
          <Table aria-label="Records" layout="fixed" horizontalSpacing="md" className={classes.table}>
            <Table.Thead>
              <Table.Tr>
                <Table.Th w={220}>Appended</Table.Th>
                <Table.Th w="16%">Key</Table.Th>
                <Table.Th>Value</Table.Th>
                <Table.Th w={96} ta="right">
                  Size
                </Table.Th>
                <Table.Th w={hasOffsets ? 88 : 76} ta="right">
                  {hasOffsets ? "Partition" : "Range"}
                </Table.Th>
                {hasOffsets && (
                  <Table.Th w={`calc(${Math.max(offsetDigits, 5)} * 1.2ch + 32px)`} ta="right">
                    Offset
                  </Table.Th>
                )}
              </Table.Tr>
            </Table.Thead>
            <Table.Tbody>
              {rows.map(({ id, record }) => (
                <RecordRow key={id} record={record} highlight={highlight} onOpen={setOpened} />
              ))}
            </Table.Tbody>
          </Table>
        </Table.ScrollContainer>
      )}
      <RecordDrawer record={opened} onClose={() => setOpened(undefined)} />
    </>
  );
}

interface RowProps {
  record: LogRecord;
  highlight?: string;
  onOpen: (record: LogRecord) => void;
}

// Memoized, unlike the rows of DataTable: a tail renders the list many times per second.
const RecordRow = memo(function RecordRow({ record, highlight, onOpen }: RowProps) {
  const value = valueOf(record);
  return (
    <tr onClick={() => onOpen(record)}>
      <td>
        <UnstyledButton fz="inherit" aria-haspopup="dialog">
          {formatExactTime(record.append_time)}
        </UnstyledButton>
      </td>
      <td className={classes.content}>
        <Preview content={jsonOf(record.key_decoded) ?? keyOf(record)} highlight={highlight} />
      </td>
      <td className={classes.content}>
        {record.tombstone ? (
          <Text span inherit c="dimmed" fs="italic">
            tombstone
          </Text>
        ) : (
          <Preview content={jsonOf(record.value_decoded) ?? value} highlight={highlight} />
        )}
      </td>
      <td align="right">{formatBytes(sizeOf(value))}</td>
      <td align="right">{record.partition ?? record.range}</td>
      {record.offset && <td align="right">{record.offset}</td>}
    </tr>
  );
});

/** The start of the content, or the part around the first match. */
function Preview({ content, highlight }: { content: Content | null; highlight?: string }) {
  if (!content?.data)
    return (
      <Text span inherit c="dimmed" fs="italic">
        {content ? "empty" : "none"}
      </Text>
    );
  const part = (start: number, end?: number) =>
    printable({ ...content, data: content.data.slice(start, end) }, PREVIEW_CHARACTERS);
  const at = highlight ? content.data.indexOf(highlight) : -1;
  if (!highlight || at < 0) return part(0);
  const start = Math.max(0, at - CHARACTERS_BEFORE_MATCH);
  return (
    <>
      {start > 0 && "…"}
      {part(start, at)}
      <Mark>{part(at, at + highlight.length)}</Mark>
      {part(at + highlight.length)}
    </>
  );
}
