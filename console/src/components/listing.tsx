import { Box } from "@mantine/core";
import type { Schema } from "@/api/client";
import { formatCount, plural } from "@/lib/format";
import { Notice } from "./notices";

const NAMED_MAX = 5;

/** "a, b and c", or the first few names and a count of the rest. */
export function listNames(names: (string | number)[]): string {
  const shown = names.slice(0, NAMED_MAX).map(String);
  if (names.length > NAMED_MAX) shown.push(`${formatCount(names.length - NAMED_MAX)} more`);
  return new Intl.ListFormat("en-GB").format(shown);
}

/** Says which part of the cluster a list lacks, if any. `effect` is what a silent node does to its figures. */
export function Incomplete({ missing, effect }: { missing: Schema<"Missing">; effect: string }) {
  const { vnodes, nodes } = missing;
  if (!vnodes.length && !nodes.length) return null;
  return (
    <Box p="xs">
      <Notice tone="warn" role="status">
        {vnodes.length > 0 &&
          `This list lacks the topics of ${plural(vnodes.length, "vnode")} that did not answer. `}
        {nodes.length > 0 && `No answer from ${listNames(nodes)}, so ${effect}.`}
      </Notice>
    </Box>
  );
}
