import { expect, test } from "vitest";
import { isSameEntity, parseRate } from "./quota";

test("a rate has the units of the CLI, and a mistyped one removes no quota", () => {
  const parse = (text: string) => parseRate("producer_byte_rate", text);
  expect(["500", "2kB", "1.5 MiB", " "].map(parse)).toEqual([500, 2000, 1_572_864, null]);
  for (const text of ["0", "-1", "fast", "1,5MB", "5ms"]) expect(parse(text), text).toBeUndefined();
  expect(parseRate("request_percentage", "0.5")).toBe(0.5);
  expect(parseRate("request_percentage", "Infinity")).toBeUndefined();
});

test("a default is not the same as an absent name", () => {
  expect(isSameEntity({ user: "a" }, { user: "a", "client-id": null })).toBe(false);
});
