import { expect, test } from "vitest";
import { growthAdvice, unitOf } from "./units";

test("advises partitions for a fixed topic, and splits for an elastic one", () => {
  expect(growthAdvice(unitOf({ ranges: [{ partition: 0 }] }))).toBe("Add partitions");
  expect(growthAdvice(unitOf({ ranges: [{ partition: null }] }))).toBe("Split the topic’s ranges");
});
