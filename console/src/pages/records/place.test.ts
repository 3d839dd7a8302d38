import { expect, test } from "vitest";
import { parsePlace } from "./place";

test.each([
  " 3:1842 ",
  "orders-2-3@1842",
  "Partition 3, offset 1,842.",
  "12:30:01 ConsumerRecord(topic = t, partition = 3, leaderEpoch = 0, offset = 1842, CreateTime = 5)",
  "Error for partition 2024-orders-3 at offset 1842",
  '{"offset":"1842","partition":3}',
])("finds the place in %s", (text) => {
  expect(parsePlace(text)).toEqual({ partition: 3, offset: "1842" });
});

test("keeps every digit", () => {
  expect(parsePlace("0:9007199254740993")).toEqual({ partition: 0, offset: "9007199254740993" });
});

test.each(["", "1842", "3:-1", "partition -1, offset 5", "partition 3, offset 1.842", "12:30:01"])(
  "refuses '%s'",
  (text) => {
    expect(parsePlace(text)).toBeUndefined();
  },
);
