import { expect, test } from "vitest";
import { historyRows, measure, mergePartner, totals, type Range } from "./model";

function range(id: number, key_start: number, key_end: number, rest: Partial<Range> = {}): Range {
  const contents = { segments: 1, records: 0, bytes: 0, sealed_bytes: 0, end_offset: 0, primary: "a" };
  return { range: id, key_start, key_end, state: "active", parents: [], ...contents, ...rest };
}

test("history rows leave no hole after a split, a second split and a merge", () => {
  const ranges = [
    range(0, 0, 8),
    range(1, 0, 4, { parents: [0] }),
    range(2, 4, 8, { parents: [0] }),
    range(3, 0, 2, { parents: [1] }),
    range(4, 2, 4, { parents: [1] }),
    range(5, 0, 4, { parents: [3, 4] }),
  ];
  const rows = historyRows(ranges).map(({ bottom, top }) => `${bottom}-${top}`);
  expect(rows).toEqual(["3-3", "2-2", "0-2", "1-1", "1-1", "0-0"]);
  expect(totals(measure(ranges, [], 0))).toMatchObject({ splits: 2, merges: 1 });
});

test("only the two halves of an aligned span can merge", () => {
  const ranges = [range(1, 0, 2), range(2, 2, 4), range(3, 4, 6), range(4, 6, 7), range(5, 7, 8)];
  expect(ranges.map((one) => mergePartner(one, ranges)?.range)).toEqual([2, 1, undefined, 5, 4]);
});

test("load is unknown, not zero or a spike, around a sample that the primary missed", () => {
  const sample = (end_offset: number | null) => [range(0, 0, 8, { end_offset, records: 900 })];
  const rate = (from: number | null, to: number | null) => measure(sample(to), sample(from), 2000)[0]?.rate;
  expect([rate(100, 300), rate(100, null), rate(null, 900), rate(900, 5)]).toEqual([100, null, null, null]);
});
