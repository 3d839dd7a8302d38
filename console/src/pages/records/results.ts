// What a scan or a live tail has collected, within a fixed amount of memory.
import type { Schema } from "@/api/client";
import type { LogRecord } from "./content";

/** The size of the records that a view keeps, as JSON text. */
const CHARACTERS_MAX = 16_000_000;
export const TAIL_ROWS = 200;

export interface Row {
  id: number;
  record: LogRecord;
  characters: number;
}

/** The sum of several pages. */
export interface Results extends Omit<Schema<"RecordPage">, "records" | "cursor"> {
  rows: Row[];
  /** Includes the rows that a tail has dropped. */
  received: number;
}

export const NO_RESULTS: Results = {
  rows: [],
  received: 0,
  more: true,
  scanned_records: 0,
  scanned_bytes: 0,
  undecoded_records: 0,
  expired: 0,
  lost: 0,
  lost_unknown: false,
};

export function addPage(results: Results, page: Schema<"RecordPage">): Results {
  const rows = page.records.map((record, index) => ({
    id: results.received + index,
    record,
    characters: JSON.stringify(record).length,
  }));
  return {
    rows: [...results.rows, ...rows],
    received: results.received + rows.length,
    more: page.more,
    scanned_records: results.scanned_records + page.scanned_records,
    scanned_bytes: results.scanned_bytes + page.scanned_bytes,
    undecoded_records: results.undecoded_records + page.undecoded_records,
    expired: results.expired + page.expired,
    lost: results.lost + page.lost,
    lost_unknown: results.lost_unknown || page.lost_unknown,
  };
}

export function isTooLarge(rows: Row[]): boolean {
  return rows.reduce((sum, row) => sum + row.characters, 0) > CHARACTERS_MAX;
}

/** Keeps the newest rows that fit the tail's buffer, and always the last one. */
export function keepNewest(results: Results): Results {
  const rows = results.rows
    .toSorted((a, b) => (a.record.append_time ?? 0) - (b.record.append_time ?? 0))
    .slice(-TAIL_ROWS);
  while (rows.length > 1 && isTooLarge(rows)) rows.shift();
  return { ...results, rows };
}
