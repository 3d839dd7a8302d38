//! What is compared: the arms, the cells and their loads.

use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

pub(crate) const NODES: usize = 3;

/// A broker, a durability setting and a client. Each round takes the arms in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Arm {
    /// Kafka with its default of no fsync before an acknowledgement
    Kafka,
    /// Kafka with flush.messages=1
    KafkaFsync,
    /// The binary of --baseline, with Kafka's Java client
    Baseline,
    /// Malachi with Kafka's Java client
    Malachi,
    /// The binary of --baseline, with the Rust client
    NativeBaseline,
    /// Malachi with its Rust client
    Native,
}

/// The arms of one broker share a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Broker {
    Kafka,
    Baseline,
    Malachi,
}

impl Arm {
    pub(crate) fn broker(self) -> Broker {
        match self {
            Self::Kafka | Self::KafkaFsync => Broker::Kafka,
            Self::Baseline | Self::NativeBaseline => Broker::Baseline,
            Self::Malachi | Self::Native => Broker::Malachi,
        }
    }

    pub(crate) fn is_kafka(self) -> bool {
        self.broker() == Broker::Kafka
    }

    pub(crate) fn is_native(self) -> bool {
        matches!(self, Self::Native | Self::NativeBaseline)
    }

    /// The same client on the baseline. Kafka's arms stay as they are.
    pub(crate) fn before(self) -> Self {
        match self {
            Self::Malachi => Self::Baseline,
            Self::Native => Self::NativeBaseline,
            other => other,
        }
    }

    /// Whether an acknowledgement follows an fsync.
    pub(crate) fn fsyncs(self) -> bool {
        self != Self::Kafka
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Kafka => "Kafka",
            Self::KafkaFsync => "Kafka, fsync",
            Self::Baseline => "Baseline",
            Self::Malachi => "Malachi",
            Self::NativeBaseline => "Baseline, native",
            Self::Native => "Malachi, native",
        }
    }
}

/// What a node's volume allows in a second. Reads and writes each get this much.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Volume {
    pub(crate) requests: u64,
    pub(crate) bytes: u64,
}

impl Volume {
    /// The usual cloud volume.
    pub(crate) const USUAL: Self = Self { requests: 3000, bytes: 125_000_000 };
    /// On this one, two cores are not the limit.
    pub(crate) const QUARTER: Self =
        Self { requests: Self::USUAL.requests / 4, bytes: Self::USUAL.bytes / 4 };
}

/// A load on one kind of disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Cell {
    /// 64 producers of single records, without lingering
    Small,
    /// Large batches for 8 topics
    Batches,
    /// Random keys on 64 partitions
    Keys64,
    /// The same with 2 ms added to each fsync
    Keys64Slow,
    /// Random keys on 1,000 partitions
    Keys1000,
    /// Two default producers at full speed, while the log grows
    Full,
    /// The same on a volume of 3,000 requests/s and 125 MB/s
    FullVolume,
    /// The same on a quarter of that volume
    FullQuarter,
    /// 10 MB/s from four default producers, while the log grows
    Paced,
    /// The same on the quarter volume
    PacedQuarter,
    /// The same with large batches, unthrottled
    PacedLarge,
    /// 32 default producers of single records
    Producers32,
    /// A consumer that stays 5 s behind 20 MB/s
    Lagging,
    /// 10 MB/s, alone and then beside a consumer of old records
    Backfill,
    /// The same on the whole volume (only on request)
    BackfillVolume,
    /// The same on the quarter volume
    BackfillQuarter,
    /// One record in flight
    Single,
    /// 1,000 records/s
    Latency,
    /// 1,000 topics (only on request)
    Topics,
    /// Writes 2 GB and then reads it (only on request)
    Backlog,
    /// The same with Kafka's tools (only on request)
    KafkaTools,
    /// Transactions of one record (only on request)
    Transactions,
    /// Transactions across 16 topics (only on request)
    WideTransactions,
    /// Kills a node
    Failover,
}

/// A load. The `driver` module says how it is run.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Shape {
    pub(crate) topics: usize,
    /// Of each topic. With more than one, records have random keys.
    pub(crate) partitions: usize,
    pub(crate) producers: usize,
    /// The Java consumers that share the partitions.
    pub(crate) consumers: usize,
    /// Batches in flight over all producers.
    pub(crate) lanes: usize,
    /// Records in a batch.
    pub(crate) batch: usize,
    /// Bytes in a value.
    pub(crate) bytes: usize,
    /// Microseconds between batches over all lanes, or 0 for a closed loop.
    pub(crate) period: u64,
    /// The topics' `segment.bytes`, of which they retain one and a half. With 0, nothing expires.
    pub(crate) segment: usize,
    /// The mean bytes that a partition gets before the load, if nothing expires.
    pub(crate) fill: usize,
    /// The acknowledged records that the Java consumers leave unread during the load.
    pub(crate) behind: u64,
    /// The Java producer's `batch.size`. It allocates that much for each partition with a waiting record.
    pub(crate) buffer: usize,
    /// The Java producer's `linger.ms`.
    pub(crate) linger: u64,
}

impl Shape {
    pub(crate) fn all_partitions(self) -> usize {
        self.topics * self.partitions
    }
}

/// The Java producer's defaults.
const DEFAULT_BATCH_BYTES: usize = 16 << 10;
const DEFAULT_LINGER_MS: u64 = 5;
/// How far the consumer of [`Cell::Lagging`] stays behind.
pub(crate) const LAG_SECONDS: u64 = 5;

impl Cell {
    /// The cells of a run without `--cells`. The first has the most requests, which warm a new JVM up fastest.
    /// The last costs Kafka its warm cluster.
    pub(crate) fn defaults() -> Vec<Self> {
        let on_request = [
            Self::BackfillVolume,
            Self::Topics,
            Self::Backlog,
            Self::KafkaTools,
            Self::Transactions,
            Self::WideTransactions,
        ];
        Self::value_variants().iter().copied().filter(|cell| !on_request.contains(cell)).collect()
    }

    pub(crate) fn is_transactional(self) -> bool {
        matches!(self, Self::Transactions | Self::WideTransactions)
    }

    pub(crate) fn is_backfill(self) -> bool {
        matches!(self, Self::Backfill | Self::BackfillVolume | Self::BackfillQuarter)
    }

    /// Whether all rounds use the same topics, which saves filling them again. A backfill cannot, because a broker
    /// caches what is read twice.
    pub(crate) fn reuses_topics(self) -> bool {
        let shape = self.shape();
        (shape.segment > 0 || shape.fill > 0) && !self.is_backfill()
    }

    /// What is added to each fsync.
    pub(crate) fn delay(self) -> Duration {
        Duration::from_millis(if self == Self::Keys64Slow { 2 } else { 0 })
    }

    pub(crate) fn volume(self) -> Option<Volume> {
        match self {
            Self::FullVolume | Self::BackfillVolume => Some(Volume::USUAL),
            Self::FullQuarter | Self::PacedQuarter | Self::BackfillQuarter => Some(Volume::QUARTER),
            _ => None,
        }
    }

    /// Malachi's memory limit, if not its default. The caches of a backfill must be much smaller than its records.
    pub(crate) fn memory_limit(self) -> Option<&'static str> {
        self.is_backfill().then_some("512MiB")
    }

    pub(crate) fn arms(self) -> &'static [Arm] {
        use Arm::{Baseline, Kafka, KafkaFsync, Malachi};
        match self {
            // The kernel writes Kafka's pages back outside its throttle, and keeps its old records cached.
            _ if self.volume().is_some() || self.is_backfill() => &[Baseline, Malachi],
            Self::Keys64 | Self::Keys1000 | Self::Topics => Arm::value_variants(),
            Self::Small | Self::Batches | Self::Keys64Slow | Self::Single | Self::Latency => {
                &[Kafka, KafkaFsync, Baseline, Malachi]
            }
            _ if self.is_transactional() => &[Kafka, KafkaFsync, Baseline, Malachi],
            _ => &[Kafka, Baseline, Malachi],
        }
    }

    /// The length of a full measurement.
    pub(crate) fn seconds(self, arm: Arm) -> u64 {
        match self {
            // A rate has been seen to fall only after half a minute.
            Self::Keys64 if !arm.is_kafka() => 45,
            // Three segments fill in this time.
            Self::Paced | Self::PacedQuarter | Self::PacedLarge if !arm.is_kafka() => 20,
            Self::Keys1000 | Self::Topics => 12,
            Self::Backlog | Self::KafkaTools => 10,
            Self::Single => 3,
            Self::Latency | Self::Failover | Self::Transactions | Self::WideTransactions => 5,
            _ => 8,
        }
    }

    /// The unmeasured load before a measurement of `seconds`.
    pub(crate) fn ramp_seconds(self, seconds: u64) -> u64 {
        match self {
            Self::Lagging => LAG_SECONDS + 2,
            // Records wait for seconds here, and the queues must have filled.
            Self::Keys1000 | Self::Topics | Self::Failover | Self::FullQuarter => seconds.min(6),
            _ => seconds.min(3),
        }
    }

    pub(crate) fn shape(self) -> Shape {
        let single = Shape {
            topics: 1,
            partitions: 1,
            producers: 1,
            consumers: 2,
            lanes: 1,
            batch: 1,
            bytes: 1024,
            period: 0,
            segment: 0,
            fill: 0,
            behind: 0,
            buffer: DEFAULT_BATCH_BYTES,
            // Without keys, the sender finds whole batches and gains nothing by lingering.
            linger: 0,
        };
        let batches = Shape { producers: 8, lanes: 64, batch: 100, buffer: 1_000_000, ..single };
        let keys = Shape { producers: 4, lanes: 256, batch: 100, linger: DEFAULT_LINGER_MS, ..single };
        let growing = Shape { partitions: 24, consumers: 1, ..keys };
        // The partitions start anywhere in a segment of 64 MiB, so segments fill at the rate of an old topic.
        let paced = Shape { lanes: 2000, batch: 5, period: 512, fill: 32 << 20, ..growing };
        match self {
            Self::Small => Shape { producers: 64, lanes: 64, bytes: 100, segment: 4 << 20, ..single },
            Self::Batches => Shape { topics: 8, segment: 64 << 20, ..batches },
            Self::Keys64 | Self::Keys64Slow => {
                Shape { partitions: 64, segment: 16 << 20, buffer: 128 << 10, ..keys }
            }
            Self::Keys1000 => Shape { partitions: 1000, segment: 1 << 20, ..keys },
            // Each producer has as much in flight as its default `buffer.memory` allows.
            Self::Full | Self::FullVolume | Self::FullQuarter => {
                Shape { partitions: 64, producers: 2, lanes: 640, ..growing }
            }
            Self::Paced | Self::PacedQuarter => paced,
            // In a second, a producer collects about 100 KB for each partition.
            Self::PacedLarge => {
                Shape { lanes: 400, batch: 100, period: 10_240, buffer: 256 << 10, linger: 1000, ..paced }
            }
            Self::Producers32 => Shape { producers: 32, lanes: 32, batch: 1, bytes: 100, ..growing },
            Self::Lagging => Shape { batch: 10, fill: 0, behind: LAG_SECONDS * 20_000_000 / 1024, ..paced },
            Self::Backfill | Self::BackfillVolume => Shape { fill: 96 << 20, ..paced },
            Self::BackfillQuarter => Shape { fill: 48 << 20, ..paced },
            Self::Single | Self::Transactions => single,
            Self::Latency => Shape { lanes: 250, period: 1000, ..single },
            Self::Topics => {
                Shape { topics: 1000, lanes: 250, segment: 1 << 20, buffer: 128 << 10, ..batches }
            }
            // As much in flight as Kafka's tool has, with the default `buffer.memory`.
            Self::Backlog | Self::KafkaTools => Shape { producers: 1, lanes: 320, ..batches },
            Self::WideTransactions => Shape { topics: 16, batch: 16, ..single },
            Self::Failover => {
                Shape { partitions: 1000, producers: 1, lanes: 1000, batch: 20, period: 20_000, ..keys }
            }
        }
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Small => "Small records",
            Self::Batches => "Large batches",
            Self::Keys64 => "64 partitions",
            Self::Keys64Slow => "64 partitions, slow",
            Self::Keys1000 => "1,000 partitions",
            Self::Full => "Full speed",
            Self::FullVolume => "Full speed, volume",
            Self::FullQuarter => "Full speed, quarter volume",
            Self::Paced => "10 MB/s",
            Self::PacedQuarter => "10 MB/s, quarter volume",
            Self::PacedLarge => "10 MB/s, large batches",
            Self::Producers32 => "32 producers",
            Self::Lagging => "Lagging consumer",
            Self::Backfill => "Backfill",
            Self::BackfillVolume => "Backfill, volume",
            Self::BackfillQuarter => "Backfill, quarter volume",
            Self::Single => "One record",
            Self::Latency => "Fixed rate",
            Self::Topics => "1,000 topics",
            Self::Backlog => "Our driver",
            Self::KafkaTools => "Kafka's tools",
            Self::Transactions => "Transactions",
            Self::WideTransactions => "Wide transactions",
            Self::Failover => "Failover",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paced_loads_send_the_rate_in_their_names() {
        let rate = |shape: Shape| (shape.batch * shape.bytes) as u64 / shape.period;
        let cells = [Cell::Paced, Cell::PacedLarge, Cell::BackfillQuarter, Cell::Lagging];
        assert_eq!(cells.map(|cell| rate(cell.shape())), [10, 10, 10, 20]);
    }

    #[test]
    fn kafka_is_never_shown_as_throttled() {
        for cell in Cell::value_variants().iter().filter(|cell| cell.volume().is_some()) {
            assert!(!cell.arms().iter().any(|arm| arm.is_kafka()), "{cell:?}");
        }
    }
}
