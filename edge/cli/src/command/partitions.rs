//! `malachi topic partitions`, and what the commands that take or print an offset share.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use client::partitions::{self, OffsetError};
use client::{Client, Error, Page, Payload, Request, Terms, TopicId};
use types::RangeSeq;
use views::cluster::NodeNames;
use views::partition::{Partition, PartitionReplica, Place};

use super::group::or_dash;
use super::topic::TopicArgs;
use crate::connect;
use crate::failure::{self, Code};
use crate::print::{self, Table};

/// How long a consumer prints records without offsets after it could not learn its topic's kind.
const KIND_RETRY_DELAY: Duration = Duration::from_secs(30);
/// The longest that the choice of words may delay a message.
const TERMS_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn list(args: TopicArgs) -> anyhow::Result<()> {
    let mut client = args.connect.open(connect::ADMIN).await?;
    let all = partitions::list(&mut client, &args.topic).await?;
    let names = NodeNames::new(client.node_names().await?);
    let rows: Vec<_> = all.partitions.iter().map(|info| Partition::new(info, &names)).collect();
    if args.json {
        return Ok(print::json(&rows)?);
    }
    let legend = legend(&rows);
    let mut table = Table::new(&["PARTITION", "START", "END", "STABLE", "LEADER", "REPLICAS", "IN SYNC"]);
    for row in rows {
        table.row(vec![
            row.partition.to_string(),
            row.start_offset,
            or_dash(row.end_offset),
            or_dash(row.stable_offset),
            or_dash(row.leader.map(|leader| leader.to_string())),
            broker_ids(row.replicas.iter()),
            broker_ids(row.replicas.iter().filter(|replica| replica.in_sync)),
        ]);
    }
    table.print("")?;
    print::note(&legend);
    Ok(())
}

/// Broker ids follow the order in which the nodes have joined, so broker 2 need not be the node `n2`.
fn legend(rows: &[Partition]) -> String {
    let replicas = rows.iter().flat_map(|row| &row.replicas);
    let names: BTreeMap<_, _> = replicas.map(|replica| (replica.broker_id, &replica.name)).collect();
    let entries: Vec<String> = names.iter().map(|(id, name)| format!("{id} is {name}")).collect();
    format!("broker ids: {}", print::printable(&entries.join(", ")))
}

fn broker_ids<'a>(replicas: impl Iterator<Item = &'a PartitionReplica>) -> String {
    let ids: Vec<String> = replicas.map(|replica| replica.broker_id.to_string()).collect();
    or_dash(Some(ids.join(",")))
}

pub(super) fn parse_place(text: &str) -> Result<Place, &'static str> {
    let place = text.split_once([':', '@']).and_then(|(partition, offset)| {
        Some(Place { partition: partition.parse().ok()?, offset: offset.parse().ok()? })
    });
    place.ok_or("expected PARTITION:OFFSET, such as 3:1842")
}

/// Fails with an explanation unless a reader can start at this partition and offset.
pub(super) async fn check_position(
    client: &Client,
    topic: &str,
    partition: u32,
    offset: Option<u64>,
) -> anyhow::Result<()> {
    partitions::check_position(&mut client.clone(), topic, partition, offset).await.map_err(to_failure)
}

/// Reads the record at `place`, or fails with the reason why there is none.
pub(super) async fn fetch(client: &Client, topic: &str, place: Place) -> anyhow::Result<Page> {
    let Place { partition, offset } = place;
    let error = match client.fetch_offset(topic, partition, offset).await {
        Ok(page) => return Ok(page),
        Err(error) => error,
    };
    Err(to_failure(partitions::explain_absence(&mut client.clone(), topic, partition, offset, error).await))
}

fn to_failure(error: OffsetError<Error>) -> anyhow::Error {
    let next_step = "See `malachi topic partitions TOPIC`.";
    match error {
        OffsetError::Refused(reason, message) => failure::error(Code { next_step, ..reason.into() }, message),
        OffsetError::Failed(error) => error.into(),
    }
}

/// The words for a message about the topic. Those of an elastic topic if its kind is unknown.
pub(crate) async fn terms_of(client: &Client, topic: &str) -> Terms {
    let kind = tokio::time::timeout(TERMS_TIMEOUT, Kind::of(client, topic)).await;
    Terms::of(matches!(kind, Ok(Ok(Kind { is_fixed: true, .. }))))
}

/// A topic's kind, which holds for its ranges up to `last_range`. A later one may follow a change of kind.
pub(super) struct Kind {
    pub(super) is_fixed: bool,
    topic: TopicId,
    last_range: Option<RangeSeq>,
}

impl Kind {
    /// Needs only the right to consume.
    pub(super) async fn of(client: &Client, topic: &str) -> Result<Self, Error> {
        match client.call(Request::DescribeLayout { topic: views::wire_name(topic) }).await? {
            Payload::Layout(layout) => Ok(Self {
                is_fixed: layout.has_unrouted_keys,
                topic: layout.topic,
                last_range: layout.ranges.keys().next_back().copied(),
            }),
            _ => Err(Error::Protocol("expected a topic layout".to_owned())),
        }
    }

    fn covers(&self, page: &Page) -> bool {
        page.runs.iter().all(|run| run.first.topic == self.topic && Some(run.first.range) <= self.last_range)
    }
}

/// The kinds of the topics that a consumer has printed records of.
#[derive(Default)]
pub(super) struct Kinds {
    known: BTreeMap<String, Kind>,
    failed_at: Option<Instant>,
}

impl Kinds {
    /// The number of partitions, if the topic of `page` is known to be fixed. An outage must not end the consumer.
    pub(super) async fn partition_count(&mut self, client: &Client, topic: &str, page: &Page) -> Option<u32> {
        let is_known = self.known.get(topic).is_some_and(|kind| kind.covers(page));
        let may_ask = self.failed_at.is_none_or(|at| at.elapsed() >= KIND_RETRY_DELAY);
        if !is_known && may_ask && !page.runs.is_empty() {
            match Kind::of(client, topic).await {
                Ok(kind) => _ = self.known.insert(topic.to_owned(), kind),
                Err(error) => {
                    self.failed_at = Some(Instant::now());
                    super::reading::warn(
                        "offsets_unknown",
                        topic,
                        &format!("offsets are left out for now: {error}"),
                    );
                }
            }
        }
        let kind = self.known.get(topic).filter(|kind| kind.is_fixed && kind.covers(page))?;
        kind.last_range.map(|last| last.0 as u32 + 1)
    }
}
