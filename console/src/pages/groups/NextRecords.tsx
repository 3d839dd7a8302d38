import { Text } from "@mantine/core";
import { useMutation, useQuery } from "@tanstack/react-query";
import { notifications } from "@mantine/notifications";
import { useState } from "react";
import { api, POLL_MS, unwrap, type Schema } from "@/api/client";
import {
  ActionButton,
  Confirm,
  DataTable,
  Facts,
  Link,
  Notice,
  numberColumn,
  Panel,
  vital,
  type Column,
} from "@/components";
import { formatBytes, formatTime, humanize, plural } from "@/lib/format";
import { recordPath } from "@/lib/url";
import { printable } from "../records/content";
import classes from "../records/records.module.css";
import type { GroupPath } from "./dialogs";

type NextRecord = Schema<"BlockingRecord">;

/** The broker reads one record for each row, so the panel's cost does not grow with the number of ranges. */
const ROWS = 10;
const PREVIEW_BYTES = 256;

const shown = (data: string, max: number) => printable({ data, isBinary: false }, max);

function contentColumn(header: string, field: "key" | "value", max: number): Column<NextRecord> {
  return {
    header,
    cell({ row }) {
      const { preview } = row.original;
      const data = preview?.[field];
      if (data) return <span className={classes.content}>{shown(data, max)}</span>;
      return (
        <Text span inherit c="dimmed" fs="italic">
          {!preview ? "hidden" : data === null ? "none" : "empty"}
        </Text>
      );
    },
  };
}

const MEMBER_COLUMN: Column<NextRecord> = { header: "Member", cell: ({ row }) => row.original.member ?? "–" };

interface Props {
  path: GroupPath;
  unit: "partition" | "range";
  /** Why no record can be skipped now. */
  disabledReason?: string | false;
  isShare?: boolean;
}

/** The first uncommitted record of the ranges with the largest lag, or the records that have failed in a share group. */
export function NextRecords({ path, unit, disabledReason, isShare = false }: Props) {
  const title = isShare ? "Records that have failed" : "Next uncommitted records";
  const scope = isShare
    ? "A skip gives one up, as a worker’s reject does"
    : `One for each lagging ${unit}, largest lag first`;
  const [skipping, setSkipping] = useState<NextRecord>();
  const query = useQuery({
    queryKey: ["next-records", path],
    queryFn: ({ signal }) =>
      unwrap(
        api.GET("/api/v1/topics/{topic}/groups/{group}/next-records", {
          params: { path, query: { limit: ROWS } },
          signal,
        }),
      ),
    refetchInterval: POLL_MS,
  });
  const columns: Column<NextRecord>[] = [
    {
      header: "Record",
      cell: ({ row }) => <Link to={recordPath(path.topic, row.original.id)}>{row.original.id}</Link>,
    },
    numberColumn(humanize(unit), (record) => record.range, String),
    vital(numberColumn("Lag", (record) => record.lag)),
    ...(isShare ? [] : [MEMBER_COLUMN]),
    { header: "Appended", cell: ({ row }) => formatTime(row.original.append_time) },
    contentColumn("Key", "key", 16),
    contentColumn("Value", "value", 28),
    {
      header: "Action",
      cell: ({ row }) => (
        <ActionButton
          needs="operator"
          size="compact-xs"
          variant="default"
          aria-label={`Skip record ${row.original.id}`}
          disabledReason={disabledReason}
          onClick={() => setSkipping(row.original)}
        >
          Skip
        </ActionButton>
      ),
    },
  ];
  return (
    <>
      <Panel
        title={title}
        description={
          query.data?.more ? `Only the ${unit}s with the largest lag. “malachi group skip” lists all.` : scope
        }
        flush
        query={query}
      >
        {({ records, unknown_ranges: unknown }) => (
          <>
            <div className={classes.notices}>
              {unknown.length > 0 && (
                <Notice tone="warn">
                  The next record of {plural(unknown.length, unit)} could not be found, such as {unit}{" "}
                  {unknown[0]}.
                </Notice>
              )}
              {records.length + unknown.length === 0 && (
                <Text size="sm" c="dimmed">
                  {isShare
                    ? "No record can be skipped."
                    : "The group has committed every record that it can read."}
                </Text>
              )}
            </div>
            {records.length > 0 && (
              <DataTable label={title} columns={columns} rows={records} rowId={({ id }) => id} />
            )}
          </>
        )}
      </Panel>
      {skipping && (
        <SkipRecord path={path} record={skipping} isShare={isShare} onClose={() => setSkipping(undefined)} />
      )}
    </>
  );
}

interface SkipProps {
  path: GroupPath;
  record: NextRecord;
  isShare: boolean;
  onClose: () => void;
}

function SkipRecord({ path, record, isShare, onClose }: SkipProps) {
  const { id, preview, missing_before: missing } = record;
  const skip = useMutation({
    mutationFn: () =>
      unwrap(api.POST("/api/v1/topics/{topic}/groups/{group}/skip", { params: { path }, body: { id } })),
    onSuccess({ skipped }) {
      const message = skipped ? "Record skipped" : "The group had already passed this record.";
      notifications.show({ message, withCloseButton: false, withBorder: true });
    },
  });
  return (
    <Confirm
      title={`Skip record ${id}`}
      confirmLabel="Skip"
      destructive
      mutation={skip}
      onConfirm={skip.mutate}
      onClose={onClose}
    >
      The group will not process this record. It stays in the topic, and no other record is skipped.{" "}
      {isShare
        ? "It goes to the dead-letter topic, if the group has one."
        : "The member that reads it starts again from its last commit."}
      <Facts
        items={[
          ["Appended", formatTime(record.append_time)],
          ["Key", preview ? shown(preview.key ?? "–", PREVIEW_BYTES) : "Hidden"],
          ["Size of the value", preview ? formatBytes(preview.value_bytes) : "Hidden"],
        ]}
      />
      {preview?.value && (
        <div className={classes.block}>
          {shown(preview.value, PREVIEW_BYTES)}
          {preview.value_bytes > PREVIEW_BYTES && "…"}
        </div>
      )}
      {missing > 0 && (
        <Notice tone="warn">
          The group also passes {plural(missing, "record")} that expired or were lost.
        </Notice>
      )}
    </Confirm>
  );
}
