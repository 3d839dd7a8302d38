import { useMutation, useQuery } from "@tanstack/react-query";
import { Merge, Split } from "lucide-react";
import { useState } from "react";
import { api, POLL_MS, unwrap, type Schema } from "@/api/client";
import { ActionButton, Confirm, Link, Notice, Panel, Verdict } from "@/components";
import { formatCount, plural } from "@/lib/format";
import { topicPath } from "@/lib/url";
import { enclosing, mergePartner, widthOf, type Range, type Span } from "./model";

const EFFECT =
  "No record moves or is lost, and each key keeps its order. Writes to these keys pause briefly.";
const FORCED_EFFECT =
  "The topic is pinned. Kafka consumers see one more partition, and one that stores its own offsets rereads the moved keys.";

export const describeKeys = (span: Span) =>
  `${formatCount(span.key_start)} – ${formatCount(span.key_end - 1)}`;

export function describeOrigin({ parents }: Range): string {
  if (parents.length === 0) return "Created with the topic";
  return `${parents.length === 1 ? "Split" : "Merged"} from ${parents.join(" and ")}`;
}

interface Props {
  topic: string;
  kind?: Schema<"TopicKind">;
  isPinned: boolean;
  range: Range;
  ranges: Range[];
  onSelect: (range: number) => void;
}

/** The diagnosis of the selected range, and the controls that split and merge it. */
export function RangePanel({ topic, kind, isPinned, range, ranges, onSelect }: Props) {
  const id = range.range;
  // Decided when the dialog opens, so that a pin that arrives meanwhile is not overridden unseen.
  const [splitting, setSplitting] = useState<{ force: boolean }>();
  const [mergingWith, setMergingWith] = useState<number>();
  const explanation = useQuery({
    queryKey: ["explain-range", topic, id],
    queryFn: ({ signal }) =>
      unwrap(
        api.GET("/api/v1/topics/{topic}/ranges/{range}/explain", {
          params: { path: { topic, range: id } },
          signal,
        }),
      ),
    // Each answer checks the range's replicas.
    refetchInterval: 3 * POLL_MS,
  });
  const params = { path: { topic } };
  const split = useMutation({
    mutationFn: () =>
      unwrap(api.POST("/api/v1/topics/{topic}/ranges/split", { params, body: { range: id, ...splitting } })),
    onSuccess: ({ left }) => onSelect(left),
    meta: { success: `Range ${id} split` },
  });
  const merge = useMutation({
    mutationFn: (b: number) =>
      unwrap(api.POST("/api/v1/topics/{topic}/ranges/merge", { params, body: { a: id, b } })),
    onSuccess: ({ child }) => onSelect(child),
    meta: { success: "Ranges merged" },
  });
  const isFirstSplit = ranges.length === 1 && range.parents.length === 0;
  const partner = mergePartner(range, ranges);
  const isFixed = kind === "fixed";
  const unchangeable = range.state !== "active" && `This range is ${range.state}.`;
  const button = { needs: "operator", size: "xs", variant: "default" } as const;
  return (
    <>
      <Panel
        title={isFixed ? `Partition ${id}` : `Range ${id}`}
        query={explanation}
        description={
          <>
            {!isFixed && `Key hashes ${describeKeys(range)} · ${describeOrigin(range)} · `}
            <Link underline="always" to={`${topicPath(topic, "segments")}?range=${id}`}>
              {plural(range.segments, "segment")}
            </Link>
          </>
        }
        actions={
          !isFixed && (
            <>
              <ActionButton
                {...button}
                leftSection={<Split size={14} />}
                onClick={() => setSplitting({ force: isPinned })}
                disabledReason={unchangeable || (widthOf(range) < 2 && "This range holds a single key hash.")}
              >
                Split range
              </ActionButton>
              <ActionButton
                {...button}
                leftSection={<Merge size={14} />}
                onClick={() => setMergingWith(partner?.range)}
                disabledReason={
                  unchangeable ||
                  (isPinned && "The topic is pinned.") ||
                  (!partner && "A range merges only with its other half, which must be a single range.")
                }
              >
                Merge range
              </ActionButton>
            </>
          )
        }
      >
        {(data) => <Verdict explanation={data} />}
      </Panel>
      {splitting && (
        <Confirm
          title={`Split range ${id}`}
          confirmLabel={splitting.force ? "Split anyway" : "Split"}
          destructive={splitting.force || isFirstSplit}
          mutation={split}
          onConfirm={split.mutate}
          onClose={() => setSplitting(undefined)}
        >
          <div>
            Two new ranges each take half of the key hashes {describeKeys(range)}.{" "}
            {splitting.force ? FORCED_EFFECT : EFFECT} A running Kafka consumer without a group can miss the
            new records of one half.
          </div>
          {isFirstSplit && (
            <Notice tone="warn" title="Kafka producers will be refused for good">
              They can never write to a topic that has split, even if its ranges merge again. To keep them,
              use “Add partitions” instead.
            </Notice>
          )}
        </Confirm>
      )}
      {mergingWith !== undefined && (
        <Confirm
          title={`Merge ranges ${id} and ${mergingWith}`}
          confirmLabel="Merge"
          mutation={merge}
          onConfirm={() => merge.mutate(mergingWith)}
          onClose={() => setMergingWith(undefined)}
        >
          One new range takes the key hashes {describeKeys(enclosing(range))}. {EFFECT}
        </Confirm>
      )}
    </>
  );
}
