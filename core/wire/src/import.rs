//! The operations that copy a Kafka topic into a cluster with its offsets unchanged. All may be repeated.

use std::ops::Range;

use bytes::Bytes;
use types::acl::Rule;
use types::codec::Codec;
use types::{Offset, limits};

use crate::request::SettingChanges;

/// Length of [`Target::source`].
pub const SOURCE_BYTES_MAX: usize = 255;
/// Batches in one [`Append`].
pub const BATCHES_MAX: usize = 4096;
/// Length of each expression of a [`Guard`].
pub const EXPRESSION_BYTES_MAX: usize = 128 * 1024;

/// The topic that is imported.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Target {
    pub topic: Bytes,
    /// Printable text that identifies the original. Requests for another source fail with `not_importing`.
    pub source: String,
}

/// One step of the `import` operation. A list of offsets has one for each partition.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Step {
    /// Creates a fixed topic that refuses producers, and whose records do not expire.
    Create {
        #[codec(len = ..=limits::ACTIVE_RANGES_PER_TOPIC_MAX)]
        starts: Vec<Offset>,
        settings: SettingChanges,
        dry_run: bool,
        guard: Option<Box<Guard>>,
    } = 0,
    /// Lists the high watermarks. Fails with `data_loss` if a seal has skipped offsets.
    Ends = 1,
    /// Reads what a Kafka consumer would.
    Read { partition: u32, from: Offset } = 2,
    /// Deletes the records below these offsets.
    Trim {
        #[codec(len = ..=limits::ACTIVE_RANGES_PER_TOPIC_MAX)]
        starts: Vec<Offset>,
    } = 3,
    /// Fails with `group_active` if the consumer group has members or commits of its own on the topic.
    SetOffsets {
        group: Bytes,
        #[codec(len = ..=limits::ACTIVE_RANGES_PER_TOPIC_MAX)]
        offsets: Vec<ImportedOffset>,
    } = 4,
    /// Makes the topic an ordinary one.
    Finish = 5,
    /// Like `Finish`, without the source. The partitions jump above all offsets that it may have used, except in most
    /// compacted topics. Fails with `upgrade_pending` below machine version 7.
    ForceFinish = 190,
    /// Has a partition that ends at `offsets.start` continue at `offsets.end`, and stores no frame for them. Fails with
    /// `out_of_order` if it ends earlier, and with `upgrade_pending` below machine version 7.
    Jump { partition: u32, offsets: Range<Offset> } = 191,
    /// Adds empty partitions, unless the topic has `total` already.
    Grow { total: u32 } = 6,
    /// Records how far the copy is, and changes the topic's settings.
    Report { report: Box<types::mirror::Report>, settings: SettingChanges } = 7,
    /// Like `add_rules`, while the topic is being imported.
    AddRules { rules: Vec<Rule>, guard: Option<Box<Guard>> } = 8,
    /// Like `remove_rules`, while the topic is being imported.
    RemoveRules { rules: Vec<Rule>, guard: Option<Box<Guard>> } = 9,
    /// Gives a share group these start offsets, and drops what it has finished above them. Fails with `group_active`
    /// if it has members on the topic.
    SetShareStarts {
        group: Bytes,
        #[codec(len = ..=limits::ACTIVE_RANGES_PER_TOPIC_MAX)]
        starts: Vec<Offset>,
    } = 10,
    /// Like `SetShareStarts`, and then has the group finish these offsets. Fails with `upgrade_pending` below machine
    /// version 7.
    SetShareProgress {
        group: Bytes,
        #[codec(len = ..=limits::ACTIVE_RANGES_PER_TOPIC_MAX)]
        starts: Vec<Offset>,
        finished: types::mirror::FinishedRuns,
    } = 192,
    /// Like `configure` for a group, while the topic is being imported.
    ConfigureGroup { group: Bytes, settings: SettingChanges } = 11,
}

/// Makes a step fail with `not_importing` if the import of a selected topic is finished.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Guard {
    /// The start of the topic's [`Target::source`], which identifies a cluster.
    pub source_prefix: String,
    /// A regular expression that its whole name matches.
    pub include: String,
    /// One that it does not match. If either is invalid, every name is selected.
    pub exclude: String,
}

/// What a consumer group has committed for one partition of the source.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct ImportedOffset {
    pub partition: u32,
    pub offset: u64,
    pub metadata: String,
}

/// Extends a partition from `offsets.start` to `offsets.end`. No record is ever stored at another offset than its own.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Append {
    pub target: Target,
    pub partition: u32,
    pub offsets: Range<Offset>,
    /// Whole batches from a Fetch response, without the aborted ones.
    pub batches: Bytes,
}

/// The result of a [`Step`] that has one.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Response {
    Offsets(Vec<u64>) = 1,
    Batches { next: u64, batches: Bytes } = 2,
}
