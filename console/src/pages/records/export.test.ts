import { expect, test } from "vitest";
import { collect } from "./export";

const RECORD = '{"value":"é"}';

/** Serves these pages by cursor. Null is a failure. */
const reader =
  (pages: (string[] | null)[], lost = 0) =>
  async (cursor = "0") => {
    const [records, next] = [pages[Number(cursor)], Number(cursor) + 1];
    if (!records) throw new Error("No quorum.");
    return `{"records":[${records.join()}],"cursor":"${next}","more":${next < pages.length},"lost":${lost},"expired":1}`;
  };

test("lines are exact, and an empty page is not the end", async () => {
  const text = String.raw`{"key":"\"timestamp\":\"1\"","value":"{\"timestamp\":9007199254740993}","timestamp":18446744073709551615}`;
  const binary = '{"value_base64":"AP8=","timestamp":0,"headers":[["timestamp","1"]]}';
  expect(await collect(reader([[text], [], [binary]]))).toEqual({
    lines: [`${text}\n`, `${binary}\n`],
    omissions: [],
    expired: 3,
  });
});

test.each([
  [{ records: 2, bytes: 99 }, "cut at 2 records"],
  [{ records: 9, bytes: 44 }, "cut at 44 B"],
])("an export is cut only beyond %o", async (limits, reason) => {
  expect((await collect(reader([[RECORD, RECORD], []]), limits)).omissions).toEqual([]);
  const { lines, omissions } = await collect(reader([[RECORD, RECORD], [RECORD]]), limits);
  expect([lines.length, ...omissions]).toEqual([2, expect.stringContaining(reason)]);
});

test("losses and failures are reported", async () => {
  const { lines, omissions } = await collect(reader([[RECORD], null], 1));
  expect([lines.length, omissions.join()]).toEqual([1, expect.stringMatching(/no replica.*No quorum/)]);
});
