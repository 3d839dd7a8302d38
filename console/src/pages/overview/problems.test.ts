import { expect, test } from "vitest";
import type { Schema } from "@/api/client";
import { findProblems } from "./problems";

const n1 = { id: "1", name: "n1", health: "alive", connected: true };
const n2 = { ...n1, id: "2", name: "n2" };

/** The problems of a healthy cluster after the given changes to its status and to the nodes' reports. */
function problems(status: object, ...reports: object[]): string[] {
  const cluster: object = { nodes: [n1, n2], warnings: [], unregistered: [], ...status };
  const report: object = { node: n1, disks: [] };
  const withDefaults = (changes: { explanation?: object }): object => ({
    ...report,
    ...changes,
    explanation: { cause: "alive", facts: [], ...changes.explanation },
  });
  return findProblems(
    cluster as Schema<"Cluster">,
    reports.map((changes) => withDefaults(changes) as Schema<"NodeDetail">),
  ).map(({ tone, title, effects = [] }) => [`${tone}: ${title}`, ...effects].join(" > "));
}

test("a healthy cluster has no problems", () => {
  expect(problems({}, { disks: [{ total_bytes: 100, free_bytes: 11 }] })).toEqual([]);
});

test("a node without a report is still seen as down, and comes before a warning", () => {
  expect(
    problems({ nodes: [n1, { ...n2, connected: false }] }, { disks: [{ total_bytes: 100, free_bytes: 5 }] }),
  ).toEqual(["bad: n2 is down", "warn: n1 is low on disk space"]);
});

test("a connected node can be sick, but a drain is no fault", () => {
  expect(
    problems(
      {},
      { explanation: { verdict: "waiting", cause: "draining" } },
      { node: n2, explanation: { verdict: "stalled", cause: "raft_log_failed" } },
    ),
  ).toEqual(["bad: n2: raft log failed", "info: n1: draining"]);
});

test("a loss that two nodes report has one card", () => {
  const explanation = {
    facts: [["lost_records", "topic t has lost 1 record(s) at offset 1 of partition 0"]],
  };
  expect(problems({}, { explanation }, { node: n2, explanation })).toEqual(["bad: Records are lost"]);
});

test("segments are summed over the nodes", () => {
  expect(problems({}, { segments_under_replicated: 2 }, { node: n2, segments_under_replicated: 3 })).toEqual([
    "warn: 5 under-replicated segments",
  ]);
});

test("nodes with the same cause share a card", () => {
  const full = {
    explanation: { verdict: "stalled", cause: "full" },
    disks: [{ total_bytes: 100, free_bytes: 0 }],
  };
  expect(problems({ warnings: ["no space on n1, n2"] }, full, { ...full, node: n2 })).toEqual([
    "bad: n1 and n2: full",
  ]);
});

test("what follows from an outage is on its card, and an unrelated warning is not", () => {
  const nodes = [n1, { ...n2, connected: false }, { id: "3", name: "n3", health: "dead" }];
  const warnings = ["no majority is reachable for vnode 1", "a node of another cluster answers at x"];
  expect(
    problems(
      { nodes, warnings, leaderless_groups: 2 },
      { segments_under_replicated: 7, explanation: { verdict: "stalled", cause: "cut_off" } },
    ),
  ).toEqual([
    "bad: n2 and n3 are down > 7 under-replicated segments > 2 Raft groups without a leader > n1: cut off",
    "warn: This node reports a problem",
  ]);
});
