//! Builds and parses directory and file names.
//!
//! ```text
//! <topic id, 32 hex digits>-r<range>-s<segment>/     one directory per replica
//!     <base, 20 digits>.log    frames
//!     <base, 20 digits>.idx    sparse index, once sealed
//!     copy.meta                identity and state; copy.meta.tmp while it is replaced
//! ```

use types::{Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId};

use crate::disk::{Name, Path};

/// Name of a replica's metadata file.
pub const META: &str = "copy.meta";
/// Temporary file used to replace `copy.meta` atomically.
pub const META_TMP: &str = "copy.meta.tmp";

/// The directory of a segment's replica.
#[must_use]
pub fn dir(segment: SegmentId) -> Name {
    name(&segment.to_string())
}

/// The inverse of [`dir`]. Returns `None` for any other name.
#[must_use]
pub fn parse_dir(name: &str) -> Option<SegmentId> {
    let (topic, rest) = name.split_once("-r")?;
    let (range, segment) = rest.split_once("-s")?;
    let topic = TopicId(u128::from_str_radix(topic, 16).ok()?);
    let range = RangeId { topic, seq: RangeSeq(range.parse().ok()?) };
    let (number, revision) = segment.split_once("-v").unwrap_or((segment, "0"));
    let seq = SegmentSeq(number.parse().ok()?).with_revision(revision.parse().ok()?);
    let segment = SegmentId { range, seq };
    // Accept only the canonical form: no signs, leading zeros or upper case.
    (segment.to_string() == name).then_some(segment)
}

/// The log file.
#[must_use]
pub fn log(segment: SegmentId, base: Offset) -> Path {
    file(segment, &format!("{:020}.log", base.0))
}

/// Whether `name` has the form produced by [`log`].
#[must_use]
pub fn is_log(name: &str) -> bool {
    is_numbered(name, ".log")
}

/// The base offset in a name produced by [`log`].
#[must_use]
pub fn parse_log(name: &str) -> Option<Offset> {
    name.strip_suffix(".log").filter(|_| is_log(name))?.parse().ok().map(Offset)
}

/// Whether `name` has the form produced by [`index`].
#[must_use]
pub fn is_index(name: &str) -> bool {
    is_numbered(name, ".idx")
}

fn is_numbered(name: &str, suffix: &str) -> bool {
    let digits = name.strip_suffix(suffix);
    digits.is_some_and(|digits| digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit()))
}

/// The index file.
#[must_use]
pub fn index(segment: SegmentId, base: Offset) -> Path {
    file(segment, &format!("{:020}.idx", base.0))
}

/// The replica's `copy.meta` file.
#[must_use]
pub fn meta(segment: SegmentId) -> Path {
    file(segment, META)
}

/// The temporary file used to replace `copy.meta`.
#[must_use]
pub fn meta_tmp(segment: SegmentId) -> Path {
    file(segment, META_TMP)
}

fn file(segment: SegmentId, text: &str) -> Path {
    Path { dir: Some(dir(segment)), name: name(text) }
}

fn name(text: &str) -> Name {
    Name::new(text).expect("generated names contain only allowed characters")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_directory_names_parse() {
        let range = RangeId { topic: TopicId(u128::MAX - 5), seq: RangeSeq(u64::MAX) };
        let segment = SegmentId { range, seq: SegmentSeq(7) };
        assert_eq!(parse_dir(dir(segment).as_str()), Some(segment));
        let good = dir(segment).as_str().to_owned();
        for bad in [
            "recycle".to_owned(),
            good.to_uppercase(),
            good.replace("-s7", "-s07"),
            good.replace("-s7", "-s+7"),
            good.replace("-s7", ""),
            format!("{good}.bak"),
            good[1..].to_owned(),
        ] {
            assert_eq!(parse_dir(&bad), None, "{bad}");
        }
    }
}
