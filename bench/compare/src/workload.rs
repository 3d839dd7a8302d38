//! What is compared: the arms, the cells and their loads.

use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

pub(crate) const NODES: usize = 3;

/// A broker, a durability setting and a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Arm {
    /// Kafka with its default of no fsync before an acknowledgement
    Kafka,
    /// Kafka with flush.messages=1
    KafkaFsync,
    /// Malachi with Kafka's Java client
    Malachi,
    /// Malachi with its Rust client
    Native,
}

impl Arm {
    pub(crate) fn is_kafka(self) -> bool {
        matches!(self, Self::Kafka | Self::KafkaFsync)
    }

    /// Whether an acknowledgement follows an fsync.
    pub(crate) fn fsyncs(self) -> bool {
        self != Self::Kafka
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Kafka => "Kafka",
            Self::KafkaFsync => "Kafka, fsync",
            Self::Malachi => "Malachi",
            Self::Native => "Malachi, native",
        }
    }
}

/// A load on a fast or a slow disk. A run takes the cells in this order, the most important first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Cell {
    Batches,
    Small,
    Keys64,
    Keys1000,
    Topics,
    Backlog,
    KafkaTools,
    Failover,
    SingleSlow,
    BatchesSlow,
    SmallSlow,
    Keys64Slow,
    Keys1000Slow,
    TopicsSlow,
    Single,
    Latency,
    Transactions,
    WideTransactions,
}

/// A load. The `driver` module says how it is run.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Shape {
    pub(crate) topics: usize,
    /// Of each topic. With more than one, records have random keys.
    pub(crate) partitions: usize,
    pub(crate) producers: usize,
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
    /// The Java producer's `batch.size`. It allocates that much for each partition with a waiting record.
    pub(crate) buffer: usize,
}

impl Shape {
    pub(crate) fn all_partitions(self) -> usize {
        self.topics * self.partitions
    }
}

impl Cell {
    pub(crate) const MAIN: [Self; 5] =
        [Self::Batches, Self::Small, Self::Keys64, Self::Keys1000, Self::Topics];
    pub(crate) const SLOW: [Self; 5] =
        [Self::BatchesSlow, Self::SmallSlow, Self::Keys64Slow, Self::Keys1000Slow, Self::TopicsSlow];

    pub(crate) fn is_transactional(self) -> bool {
        matches!(self, Self::Transactions | Self::WideTransactions)
    }

    /// What is added to each fsync.
    pub(crate) fn delay(self) -> Duration {
        Duration::from_millis(if self == Self::SingleSlow || Self::SLOW.contains(&self) { 2 } else { 0 })
    }

    pub(crate) fn arms(self) -> &'static [Arm] {
        match self {
            Self::Failover | Self::Backlog | Self::KafkaTools => &[Arm::Kafka, Arm::Malachi],
            _ if self.is_transactional() || !self.delay().is_zero() => {
                &[Arm::Kafka, Arm::KafkaFsync, Arm::Malachi]
            }
            _ => Arm::value_variants(),
        }
    }

    /// The length of a full measurement.
    pub(crate) fn seconds(self) -> u64 {
        match self {
            _ if Self::MAIN.contains(&self) => 60,
            _ if Self::SLOW.contains(&self) => 20,
            Self::Failover | Self::Backlog | Self::KafkaTools | Self::Latency => 10,
            _ => 5,
        }
    }

    pub(crate) fn shape(self) -> Shape {
        let single = Shape {
            topics: 1,
            partitions: 1,
            producers: 1,
            lanes: 1,
            batch: 1,
            bytes: 1024,
            period: 0,
            segment: 0,
            buffer: 16 << 10,
        };
        let batches = Shape { producers: 8, lanes: 64, batch: 100, buffer: 1_000_000, ..single };
        let keys = Shape { producers: 4, lanes: 256, batch: 100, ..single };
        match self {
            Self::Batches | Self::BatchesSlow => Shape { topics: 8, segment: 64 << 20, ..batches },
            Self::Small | Self::SmallSlow => {
                Shape { producers: 64, lanes: 64, bytes: 100, segment: 4 << 20, ..single }
            }
            Self::Keys64 | Self::Keys64Slow => {
                Shape { partitions: 64, segment: 16 << 20, buffer: 128 << 10, ..keys }
            }
            Self::Keys1000 | Self::Keys1000Slow => Shape { partitions: 1000, segment: 1 << 20, ..keys },
            Self::Topics | Self::TopicsSlow => {
                Shape { topics: 1000, lanes: 250, segment: 1 << 20, buffer: 128 << 10, ..batches }
            }
            // As much in flight as Kafka's tool has, with the default `buffer.memory`.
            Self::Backlog | Self::KafkaTools => Shape { producers: 1, lanes: 320, ..batches },
            Self::Failover => Shape { partitions: 1000, lanes: 1000, batch: 20, period: 20_000, ..single },
            Self::Single | Self::SingleSlow | Self::Transactions => single,
            Self::Latency => Shape { lanes: 250, period: 1000, ..single },
            Self::WideTransactions => Shape { topics: 16, batch: 16, ..single },
        }
    }

    pub(crate) fn label(self) -> String {
        let load = match self {
            Self::Batches | Self::BatchesSlow => "Large batches",
            Self::Small | Self::SmallSlow => "Small records",
            Self::Keys64 | Self::Keys64Slow => "64 partitions",
            Self::Keys1000 | Self::Keys1000Slow => "1,000 partitions",
            Self::Topics | Self::TopicsSlow => "1,000 topics",
            Self::Backlog => "Our driver",
            Self::KafkaTools => "Kafka's tools",
            Self::Failover => "Failover",
            Self::Single | Self::SingleSlow => "One record",
            Self::Latency => "Fixed rate",
            Self::Transactions => "Transactions",
            Self::WideTransactions => "Wide transactions",
        };
        format!("{load}{}", if self.delay().is_zero() { "" } else { ", slow" })
    }
}
