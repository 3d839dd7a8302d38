import { expect, test } from "vitest";
import type { Schema } from "@/api/client";
import { describeLoad } from "./load";

function cells(node: object): string[] {
  return Object.values(describeLoad(node as Schema<"NodeWithLoad">));
}

test("an idle node shows zeros, and one that was not measured shows dashes", () => {
  const groups = { raft_groups: 3, raft_groups_led: 0 };
  const idle = { ...groups, leaders: 0, load_bytes_per_s: 0, disk_used_fraction: 0 };
  const unknown = { ...groups, leaders: null, load_bytes_per_s: null, disk_used_fraction: null };
  expect(cells(idle)).toEqual(["0", "0 B/s", "0.0%", "3"]);
  expect(cells(unknown)).toEqual(["–", "–", "–", "3"]);
});

test("a busy node shows its figures with their units", () => {
  const node = { leaders: 1200, load_bytes_per_s: 512, disk_used_fraction: 0.415 };
  expect(cells({ ...node, raft_groups: 5, raft_groups_led: 2 })).toEqual([
    "1,200",
    "512 B/s",
    "41.5%",
    "5, leads 2",
  ]);
});
