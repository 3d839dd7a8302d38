import { Checkbox } from "@mantine/core";
import { useMutation, useQuery } from "@tanstack/react-query";
import { SearchX } from "lucide-react";
import { useState } from "react";
import { Outlet, useNavigate, useParams } from "react-router";
import { api, hasStatus, POLL_MS, unwrap, type Schema } from "@/api/client";
import { Confirm, Empty, Link, Loaded, Page, Panel, TabLinks } from "@/components";
import { formatBytes, formatDuration, plural } from "@/lib/format";
import { topicPath } from "@/lib/url";
import { HealthNotice, listedTopicQuery } from "./health";
import { totals } from "./keyspace/model";
import { rangesQuery } from "./keyspace/rangesQuery";
import { MirrorBadge, MirrorStatus } from "./MirrorStatus";
import { ChangePartitioning, describeKind } from "./partitioning";
import { State } from "./State";
import { TopicMenu, type Closure } from "./TopicMenu";
import { isCompacted, topicQuery } from "./topicQuery";
import { trashQuery } from "./TrashPage";

const COMMON_TABS = {
  Records: "records",
  Partitions: "partitions",
  Configs: "configs",
  Traffic: "traffic",
  Groups: "groups",
  Clients: "clients",
  Segments: "segments",
  Policy: "policy",
};

/** The keyspace of a fixed topic never changes, so its map only serves to diagnose a partition. */
const TABS = {
  elastic: { Keyspace: "keyspace", ...COMMON_TABS },
  fixed: { ...COMMON_TABS, Diagnosis: "keyspace" },
};

/** The heading and tabs of a topic. */
export function TopicPage() {
  const { topic = "" } = useParams();
  const [dialog, setDialog] = useState<Closure>();
  const params = { path: { topic } };
  const { data, error } = useQuery({ ...topicQuery(topic), refetchInterval: POLL_MS });
  const listed = useQuery({ ...listedTopicQuery(topic), refetchInterval: POLL_MS });
  const row = listed.isError ? undefined : listed.data?.row;
  const seal = useMutation({
    mutationFn: () => unwrap(api.POST("/api/v1/topics/{topic}/seal", { params })),
    meta: { success: "Topic sealed" },
  });
  const close = () => setDialog(undefined);
  const crumbs = [{ label: "Topics", to: "/topics" }];

  if (hasStatus(error, 404)) {
    return (
      <Page title={topic} crumbs={crumbs}>
        <Panel>
          <Empty icon={SearchX} title="No such topic" action={<Link to="/topics">See all topics</Link>}>
            It was deleted, or the link is wrong.
          </Empty>
        </Panel>
      </Page>
    );
  }
  return (
    <Page
      key={topic}
      title={topic}
      crumbs={crumbs}
      badge={
        data?.mirror ? (
          <MirrorBadge mirror={data.mirror} />
        ) : (
          data && data.state !== "active" && <State state={data.state} />
        )
      }
      description={data && describe(data, row?.health?.replication_factor)}
      actions={
        <>
          {data && <ChangePartitioning topic={data} />}
          <TopicMenu state={data?.state} onChoose={setDialog} />
        </>
      }
    >
      {data?.mirror && <MirrorStatus topic={topic} mirror={data.mirror} />}
      {!listed.isPending && <HealthNotice topic={topic} row={row} />}
      <TabLinks
        tabs={Object.entries(data ? TABS[data.kind] : COMMON_TABS).map(([label, tab]) => ({
          label,
          to: topicPath(topic, tab),
          end: true,
        }))}
      />
      <Outlet />
      {dialog === "seal" && (
        <Confirm
          title={`Seal ${topic}`}
          confirmLabel="Seal"
          typeToConfirm={topic}
          mutation={seal}
          onConfirm={seal.mutate}
          onClose={close}
        >
          The topic becomes read-only for good, and its producers get an error. Its records stay until
          retention deletes them.
        </Confirm>
      )}
      {dialog === "delete" && <DeleteTopic topic={topic} summary={data} onClose={close} />}
    </Page>
  );
}

function describe(topic: Schema<"TopicDescription">, factor?: number): string {
  const sentences = [
    describeKind(topic),
    factor && `Replication factor ${factor}.`,
    isCompacted(topic) && "Compacted.",
  ];
  return sentences.filter(Boolean).join(" ");
}

function DeleteTopic(props: { topic: string; summary?: Schema<"Topic">; onClose: () => void }) {
  const { topic, summary, onClose } = props;
  const groups = summary?.groups;
  const [force, setForce] = useState(false);
  const params = { path: { topic }, query: force ? { force } : {} };
  const navigate = useNavigate();
  const contents = useQuery({ ...rangesQuery(topic), select: ({ ranges }) => totals(ranges) });
  const trash = useQuery(trashQuery({ topic, limit: 1 }));
  const remove = useMutation({
    mutationFn: () => unwrap(api.DELETE("/api/v1/topics/{topic}", { params })),
    onSuccess: () => navigate("/topics"),
    meta: { success: "Topic deleted" },
  });
  return (
    <Confirm
      title={`Delete ${topic}`}
      confirmLabel="Delete"
      typeToConfirm={topic}
      mutation={remove}
      onConfirm={remove.mutate}
      onClose={onClose}
    >
      <div>
        This deletes every record, and the positions of{" "}
        {groups === undefined ? "all its consumer groups" : plural(groups, "consumer group")}.{" "}
      </div>
      <Loaded query={trash}>{(page) => <div>{describeUndo(page)}</div>}</Loaded>
      <Loaded query={contents}>
        {({ records, bytes, exact }) => (
          <b>
            The topic has {!exact && "at least "}
            {plural(records, "record")} ({formatBytes(bytes)}).
          </b>
        )}
      </Loaded>
      {summary?.state === "deleting" && (!remove.isPending || force) && (
        <Checkbox
          label="Force: do not wait for unreachable nodes"
          description="If they are running, they can still acknowledge records into this topic, which are lost."
          checked={force}
          onChange={(event) => setForce(event.target.checked)}
        />
      )}
    </Confirm>
  );
}

function describeUndo({ period_ms, full_nodes }: Schema<"Trash">) {
  if (!period_ms) return "It cannot be undone: this cluster keeps no trash.";
  if (full_nodes.length > 0) {
    const nodes = full_nodes.join(", ");
    return `Treat this as permanent: space is short on ${nodes}, so the topic can be purged within seconds.`;
  }
  const period = formatDuration(period_ms);
  return `You can undelete it from the trash for up to ${period}, unless a node runs short of space.`;
}
