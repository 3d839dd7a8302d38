import { Code, Stack } from "@mantine/core";
import { useMutation, useQuery, type UseQueryResult } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { Notice, Panel } from "@/components";

interface Refusable {
  refusal: string | null;
}

/**
 * Previews a change with `send(true)` and applies it with `send(false)`. `key` must hold every input of the
 * change, so that only the previewed change can be confirmed. Spread `confirm` into a `Confirm`.
 */
export function useDryRun<Plan extends Refusable>(
  key: unknown[],
  success: string,
  send: (dryRun: boolean) => Promise<Plan>,
) {
  const plan = useQuery({
    queryKey: ["dry run", ...key],
    queryFn: () => send(true),
    gcTime: 0,
    meta: { manual: true },
  });
  const mutation = useMutation({
    async mutationFn() {
      const { refusal } = await send(false);
      if (refusal) throw new Error(`The cluster refused the change: \`${refusal}\``);
    },
    meta: { success },
  });
  return {
    plan,
    confirm: {
      mutation,
      onConfirm: () => mutation.mutate(),
      disabled: !plan.isSuccess || plan.data.refusal !== null,
    },
  };
}

const ADVICE: Record<string, string> = {
  last_node: "This is the last active node. Add another one first.",
  node_not_drained: "Drain the node first, and wait until it holds nothing.",
  too_few_nodes: "Too few nodes would remain to acknowledge writes.",
};

export function DryRun<Plan extends Refusable>({
  plan,
  children,
}: {
  plan: UseQueryResult<Plan>;
  children: (plan: Plan) => ReactNode;
}) {
  return (
    <Panel title="Dry run" description="Nothing has changed yet." query={plan}>
      {(data) => (
        <Stack gap="xs">
          {children(data)}
          {data.refusal && (
            <Notice tone="bad" title="The cluster would refuse this">
              {ADVICE[data.refusal]} <Code>{data.refusal}</Code>
            </Notice>
          )}
        </Stack>
      )}
    </Panel>
  );
}
