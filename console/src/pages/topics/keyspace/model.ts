import type { Schema } from "@/api/client";

export type Range = Schema<"Range">;

/** `rate` is in records per second, and null until two samples are known. */
export type MeasuredRange = Range & { rate: number | null };

/** Key positions from `key_start` up to, but not including, `key_end`. */
export type Span = Pick<Range, "key_start" | "key_end">;

export const widthOf = (span: Span) => span.key_end - span.key_start;
export const isCurrent = (range: Range) => range.state !== "replaced";
export const overlaps = (a: Span, b: Span) => a.key_start < b.key_end && b.key_start < a.key_end;

/** Whether the range has an active segment whose primary did not report its size. */
const isUnreported = (range: Range) => range.primary !== null && range.end_offset === null;

/** The load of each range, from the growth of its end offset since an earlier sample. */
export function measure(ranges: Range[], earlier: Range[], elapsedMs: number): MeasuredRange[] {
  const before = new Map(earlier.map((range) => [range.range, range]));
  return ranges.map((range) => {
    const old = before.get(range.range);
    if (range.state !== "active" || range.segments === 0) return { ...range, rate: 0 };
    if (!old || isUnreported(old) || range.end_offset === null) return { ...range, rate: null };
    const added = old.end_offset === null ? range.records : range.end_offset - old.end_offset;
    return { ...range, rate: added >= 0 && elapsedMs > 0 ? (added * 1000) / elapsedMs : null };
  });
}

export function totals(ranges: MeasuredRange[]) {
  const sum = (value: (range: MeasuredRange) => number) =>
    ranges.reduce((total, range) => total + value(range), 0);
  return {
    records: sum((range) => range.records),
    bytes: sum((range) => range.bytes),
    exact: !ranges.some(isUnreported),
    rate: ranges.some((range) => range.rate === null) ? null : sum((range) => range.rate ?? 0),
    current: sum((range) => Number(isCurrent(range))),
    splits: Math.ceil(sum((range) => Number(range.parents.length === 1)) / 2),
    merges: sum((range) => Number(range.parents.length === 2)),
  };
}

/** The aligned span of twice the width that contains `span`. */
export function enclosing(span: Span): Span {
  const width = 2 * widthOf(span);
  const key_start = span.key_start - (span.key_start % width);
  return { key_start, key_end: key_start + width };
}

/** The only range that `range` can merge with: the other half of the enclosing span, if it is undivided. */
export function mergePartner(range: Range, ranges: Range[]): Range | undefined {
  return ranges.find(
    (other) =>
      other.range !== range.range &&
      other.state === "active" &&
      widthOf(other) === widthOf(range) &&
      overlaps(other, enclosing(range)),
  );
}

/**
 * The rows that each range occupies in the history. Current ranges end in row 0, and each range reaches up to
 * the row below its parents. `ranges` must be sorted by id, which puts parents first.
 */
export function historyRows<R extends Range>(ranges: R[]): { range: R; bottom: number; top: number }[] {
  const bottoms = new Map<number, number>();
  const bottomOf = (id: number) => bottoms.get(id) ?? 0;
  for (const { range, parents } of ranges.toReversed()) {
    for (const parent of parents) bottoms.set(parent, Math.max(bottomOf(parent), bottomOf(range) + 1));
  }
  return ranges.map((range) => {
    const bottom = bottomOf(range.range);
    return { range, bottom, top: Math.max(bottom, ...range.parents.map((parent) => bottomOf(parent) - 1)) };
  });
}
