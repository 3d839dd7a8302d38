//! The manifest: all metadata of one backup, and the data objects that it consists of.
//!
//! It is the line `malachi-backup 1 CRC`, and then the JSON that this CRC-32 covers. A partial backup has
//! version 2, so that release 0.2 cannot take it for a complete one. So has one with a gap inside a segment.

use std::collections::BTreeMap;
use std::ops::Range;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use metadata::vnode::{Export, Segment};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use types::SegmentId;

use crate::access::{Policies, Users};

const MAGIC: &str = "malachi-backup 1 ";
const PARTIAL_MAGIC: &str = "malachi-backup 2 ";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) id: String,
    pub(crate) cluster: String,
    pub(crate) users: Users,
    pub(crate) policies: Policies,
    pub(crate) topics: BTreeMap<String, Topic>,
    /// Describes the vnodes and topics that were unavailable.
    #[serde(default)]
    pub(crate) omitted: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Topic {
    #[serde(serialize_with = "write_export", deserialize_with = "read_export")]
    pub(crate) export: Export,
    /// One for each segment of `export`, in the same order.
    pub(crate) contents: Vec<Content>,
    /// Whether an active segment ends where its reachable replicas did, instead of at its committed end.
    #[serde(default)]
    pub(crate) is_end_unconfirmed: bool,
}

/// What a backup holds of one segment.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Content {
    /// The prefix of the segment's data objects.
    pub(crate) dir: String,
    pub(crate) start: u64,
    /// The exclusive committed end when the backup began.
    pub(crate) end: u64,
    /// In order. They cover `start..end` unless the backup has gaps.
    pub(crate) chunks: Vec<Chunk>,
}

/// One data object: the batches with the offsets `start..end`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Chunk {
    pub(crate) start: u64,
    pub(crate) end: u64,
    pub(crate) bytes: u64,
}

/// The totals of a backup.
#[derive(Debug, Serialize)]
pub struct Summary {
    /// The UTC time at which the backup began, such as `20260131T120000.000Z`.
    pub id: String,
    /// The id of the cluster that was backed up.
    pub cluster: String,
    pub topics: usize,
    pub users: usize,
    pub policies: usize,
    /// Including those in `gaps`.
    pub records: u64,
    /// Whether `records` also counts those that compaction has removed.
    pub compacted: bool,
    /// Size of the data objects, including those shared with other backups.
    pub bytes: u64,
    /// Describes the records that the backup lacks.
    pub gaps: Vec<String>,
    /// Describes what an outage kept out of the backup. Empty unless the backup is partial.
    pub partial: Vec<String>,
}

impl Chunk {
    pub(crate) fn path(self, dir: &str) -> String {
        format!("{dir}/{}-{}-{}", self.start, self.end, self.bytes)
    }

    /// The inverse of [`path`](Self::path).
    pub(crate) fn parse(path: &str) -> Option<(&str, Self)> {
        let (dir, name) = path.rsplit_once('/')?;
        let mut numbers = name.splitn(3, '-').map(|number| number.parse().ok());
        let chunk = Self { start: numbers.next()??, end: numbers.next()??, bytes: numbers.next()?? };
        (chunk.start < chunk.end).then_some((dir, chunk))
    }
}

impl Content {
    pub(crate) fn gaps(&self) -> impl Iterator<Item = Range<u64>> {
        let starts = [self.start].into_iter().chain(self.chunks.iter().map(|chunk| chunk.end));
        let ends = self.chunks.iter().map(|chunk| chunk.start).chain([self.end]);
        starts.zip(ends).map(|(start, end)| start..end).filter(|gap| !gap.is_empty())
    }

    pub(crate) fn copied_end(&self) -> u64 {
        self.chunks.last().map_or(self.start, |chunk| chunk.end)
    }
}

impl Topic {
    pub(crate) fn segments(&self) -> impl Iterator<Item = (SegmentId, &Segment, &Content)> {
        self.export.segments().zip(&self.contents).map(|((id, row), content)| (id, row, content))
    }

    pub(crate) fn policy(&self) -> Option<&str> {
        self.export.topic().1.policy.as_ref().map(|name| name.as_str())
    }
}

impl Manifest {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let json = serde_json::to_string(self).expect("all keys are strings");
        let mut contents = self.topics.values().flat_map(|topic| &topic.contents);
        let has_inner_gap = contents.any(|content| content.gaps().any(|gap| gap.end < content.end));
        let magic = if !has_inner_gap && self.partial().is_empty() { MAGIC } else { PARTIAL_MAGIC };
        format!("{magic}{:08x}\n{json}", crc32fast::hash(json.as_bytes())).into_bytes()
    }

    /// The error completes a sentence about the object.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        let rest = [MAGIC, PARTIAL_MAGIC].iter().find_map(|magic| bytes.strip_prefix(magic.as_bytes()));
        let rest = rest.ok_or("is corrupt, or from a newer release")?;
        rest.split_at_checked(9)
            .filter(|(crc, json)| *crc == format!("{:08x}\n", crc32fast::hash(json)).as_bytes())
            .and_then(|(_, json)| serde_json::from_slice(json).ok())
            .ok_or("is corrupt")
    }

    pub(crate) fn partial(&self) -> Vec<String> {
        let unconfirmed = self.topics.iter().filter(|(_, topic)| topic.is_end_unconfirmed).map(|(name, _)| {
            format!("topic {name} had an unavailable range, so it may lack its latest records or end with unacknowledged ones")
        });
        self.omitted.iter().cloned().chain(unconfirmed).collect()
    }

    pub(crate) fn is_compacted(&self) -> bool {
        self.topics.values().flat_map(Topic::segments).any(|(id, ..)| id.seq.revision() > 0)
    }

    pub(crate) fn summary(&self) -> Summary {
        let (mut records, mut bytes, mut gaps) = (0, 0, Vec::new());
        for (name, topic) in &self.topics {
            for (id, _, content) in topic.segments() {
                records += content.chunks.iter().map(|chunk| chunk.end - chunk.start).sum::<u64>();
                bytes += content.chunks.iter().map(|chunk| chunk.bytes).sum::<u64>();
                gaps.extend(content.gaps().filter_map(|gap| describe_gap(name, id, gap)));
            }
        }
        let (topics, users, policies) = (self.topics.len(), self.users.len(), self.policies.len());
        Summary {
            id: self.id.clone(),
            cluster: self.cluster.clone(),
            topics,
            users,
            policies,
            records,
            compacted: self.is_compacted(),
            bytes,
            gaps,
            partial: self.partial(),
        }
    }
}

/// `None` if `gap` is empty.
pub(crate) fn describe_gap(topic: &str, segment: SegmentId, gap: Range<u64>) -> Option<String> {
    let range = segment.range.seq.0;
    (!gap.is_empty())
        .then(|| format!("topic {topic}, range {range}, offsets {} to {}", gap.start, gap.end - 1))
}

fn write_export<S: Serializer>(export: &Export, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&BASE64_STANDARD.encode(export.encode()))
}

fn read_export<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Export, D::Error> {
    let bytes = BASE64_STANDARD.decode(String::deserialize(deserializer)?).map_err(D::Error::custom)?;
    Export::decode(bytes.into()).map_err(D::Error::custom)
}
