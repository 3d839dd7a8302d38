import { expect, test } from "vitest";
import type { Schema } from "@/api/client";
import { findProblems } from "./problems";

const n1 = { id: "1", name: "n1", health: "alive", connected: true };
const n2 = { ...n1, id: "2", name: "n2" };

/** The problems of a healthy cluster after the given changes to its status and to the nodes' reports. */
function problems(status: object, ...reports: object[]): string[] {
  const cluster: object = { nodes: [n1, n2], warnings: [], unregistered: [], ...status };
  const report: object = { node: n1, disks: [], explanation: { cause: "alive" } };
  return findProblems(
    cluster as Schema<"Cluster">,
    reports.map((changes) => ({ ...report, ...changes }) as Schema<"NodeDetail">),
  ).map(({ tone, title }) => `${tone}: ${title}`);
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

test("segments are summed over the nodes", () => {
  expect(problems({}, { segments_under_replicated: 2 }, { node: n2, segments_under_replicated: 3 })).toEqual([
    "warn: 5 under-replicated segments",
  ]);
});
