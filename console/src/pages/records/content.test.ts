import { expect, test } from "vitest";
import { formatJson, keyOf, printable, valueOf } from "./content";

const formatted = (source: string) =>
  formatJson(source)
    ?.map((token) => token.text)
    .join("");

test("formatting JSON changes only its white space", () => {
  expect(formatted('{"b":9007199254740993,"1":[],"b":["\\",{"]}')).toBe(
    '{\n  "b": 9007199254740993,\n  "1": [],\n  "b": [\n    "\\",{"\n  ]\n}',
  );
  expect(formatted("{broken")).toBeUndefined();
});

test("deep nesting does not grow quadratically", () => {
  expect(formatted("[".repeat(2000) + "]".repeat(2000))?.length).toBeLessThan(300_000);
});

test("bytes and invisible characters are escaped", () => {
  expect(printable(valueOf({ value_base64: btoa("a\0\xff\\") }), 9)).toBe("a\\x00\\xff\\x5c");
  expect(printable(valueOf({ value: "é\u202e\x1b\nrest" }), 4)).toBe("é\\u{202e}\\u{1b}\n…");
});

test("an empty key differs from no key", () => {
  expect([keyOf({ key: "" })?.data, keyOf({})]).toEqual(["", null]);
});
