//! What is compared: the arms, the cells and their loads.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum System {
    Malachi,
    Kafka,
    Nats,
}

impl System {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Malachi => "Malachi",
            Self::Kafka => "Kafka",
            Self::Nats => "NATS",
        }
    }

    /// The ways in which the driver can send a cell's load, if it has a choice. The warm-up picks the best.
    pub(crate) fn tunings(self, cell: Cell) -> &'static [&'static str] {
        match (self, cell) {
            (Self::Kafka, Cell::Batches) => &["128k", "1m", "linger"],
            (Self::Kafka, Cell::Latency) => &["1m", "linger"],
            (Self::Nats, Cell::Batches) => &["async", "fast", "atomic"],
            _ => &[],
        }
    }
}

/// A system with one durability setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Arm {
    Malachi,
    /// A second deployment of the same binary, which shows the noise
    MalachiAgain,
    KafkaFsync,
    Kafka,
    /// Malachi's Kafka port, with the driver that Kafka's arms have warmed up
    MalachiKafka,
    NatsFsync,
    Nats,
}

impl Arm {
    pub(crate) fn system(self) -> System {
        match self {
            Self::Malachi | Self::MalachiAgain | Self::MalachiKafka => System::Malachi,
            Self::KafkaFsync | Self::Kafka => System::Kafka,
            Self::NatsFsync | Self::Nats => System::Nats,
        }
    }

    /// The system whose driver generates the load.
    pub(crate) fn client(self) -> System {
        if self == Self::MalachiKafka { System::Kafka } else { self.system() }
    }

    /// Whether an acknowledgement follows an fsync.
    pub(crate) fn fsyncs(self) -> bool {
        !matches!(self, Self::Kafka | Self::Nats)
    }

    pub(crate) fn runs(self, cell: Cell) -> bool {
        if cell.is_transactional() {
            return self.client() == System::Kafka;
        }
        !matches!(
            (self, cell),
            (Self::KafkaFsync | Self::NatsFsync, Cell::CatchUp | Cell::Lifecycle)
                | (Self::MalachiKafka, Cell::Lifecycle)
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Cell {
    /// One record of 1 KiB in flight
    Single,
    /// 64 connections to one topic, each with one record of 100 B in flight
    Small,
    /// 8 connections to 8 topics, each with 8 batches of 100 × 1 KiB in flight
    Batches,
    /// The same batches, spread over 1,000 topics
    Topics,
    /// From producer to consumer, at 1,000 records of 1 KiB per second
    Latency,
    /// One consumer reads 250 MiB in records of 1 KiB, repeatedly
    CatchUp,
    /// One producer commits one record of 1 KiB at a time
    Transactions,
    /// One producer commits 16 records of 1 KiB at a time, one in each of 16 topics
    WideTransactions,
    /// Start-up time, memory at rest, and the pause after a killed leader
    Lifecycle,
    /// Fsync calls per record, with one record in flight
    Fsyncs,
}

/// A load. The `driver` module says how it is run.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Shape {
    pub(crate) topics: usize,
    pub(crate) connections: usize,
    /// Batches in flight over all connections.
    pub(crate) lanes: usize,
    /// Records in a batch.
    pub(crate) batch: usize,
    /// Bytes in a value.
    pub(crate) bytes: usize,
    /// Microseconds between batches over all lanes, or 0 for a closed loop.
    pub(crate) period: u64,
}

impl Cell {
    pub(crate) fn is_transactional(self) -> bool {
        matches!(self, Self::Transactions | Self::WideTransactions)
    }

    /// The arm that the others are compared with.
    pub(crate) fn ours(self) -> Arm {
        if self.is_transactional() { Arm::MalachiKafka } else { Arm::Malachi }
    }

    /// The cell whose tuning this one uses.
    pub(crate) fn tuned_as(self) -> Self {
        if self.shape().batch > 1 { Self::Batches } else { self }
    }

    pub(crate) fn shape(self) -> Shape {
        let single = Shape { topics: 1, connections: 1, lanes: 1, batch: 1, bytes: 1024, period: 0 };
        match self {
            Self::Single | Self::Lifecycle | Self::Fsyncs | Self::Transactions => single,
            Self::WideTransactions => Shape { topics: 16, ..single },
            Self::Small => Shape { connections: 64, lanes: 64, bytes: 100, ..single },
            Self::Batches => Shape { topics: 8, connections: 8, lanes: 64, batch: 100, ..single },
            Self::Topics => Shape { topics: 1000, ..Self::Batches.shape() },
            Self::Latency => Shape { lanes: 250, period: 1000, ..single },
            Self::CatchUp => Shape { lanes: 8, batch: 100, ..single },
        }
    }
}
