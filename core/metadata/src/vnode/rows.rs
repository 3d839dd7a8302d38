//! The rows whose layout is not derived, because a flag or a tag announces a field that was added later.
//!
//! ```text
//! range = span state parents next_segment sealed_end load_splits flags:u8
//!         [bit 1: removed_until] [bit 2: start] [bit 7: compaction] [bit 0: prepared]
//! segment = start replicas opened_at [5 remote] state
//! segment state = 1 | 2 sealed | 3 sealed lost:u64 | 4 sealed lost:u64 summary
//! ```

use types::codec::{self, Codec, Reader, Writer};
use types::{KeySpan, NodeId, Offset, RangeSeq, SegmentSeq, WallTime};

use super::{Prepared, Range, RangeState, Sealed, Segment, SegmentState};

impl Codec for Range {
    const BYTES_MIN: usize =
        <(KeySpan, RangeState, Vec<RangeSeq>)>::BYTES_MIN + <(SegmentSeq, Offset, u8)>::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        (self.span, self.state).encode_to(out);
        self.parents.encode_to(out);
        (self.next_segment_seq, self.sealed_end, self.load_splits).encode_to(out);
        let has_removed = self.removed_until > WallTime(0);
        let is_trimmed = self.start > Offset::ZERO;
        (u8::from(self.prepared.is_some())
            | u8::from(has_removed) << 1
            | u8::from(is_trimmed) << 2
            | u8::from(self.compaction.is_some()) << 7)
            .encode_to(out);
        if has_removed {
            self.removed_until.encode_to(out);
        }
        if is_trimmed {
            self.start.encode_to(out);
        }
        self.compaction.iter().for_each(|compaction| super::Compaction::encode_to(compaction, out));
        self.prepared.iter().for_each(|prepared| prepared.encode_to(out));
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        let (span, state, parents) = reader.read()?;
        let (next_segment_seq, sealed_end, load_splits) = reader.read()?;
        let flags = reader.u8()?;
        let removed_until = WallTime(if flags & 2 != 0 { reader.u64()? } else { 0 });
        let start = Offset(if flags & 4 != 0 { reader.u64()? } else { 0 });
        let present = u8::from(removed_until > WallTime(0)) | u8::from(start > Offset::ZERO) << 1;
        codec::ensure((flags & 0x7f) >> 1 == present, "a range's flag byte")?;
        let compaction = (flags & 0x80 != 0).then(|| reader.read().map(std::sync::Arc::new)).transpose()?;
        let prepared: Option<Box<Prepared>> = (flags & 1 != 0).then(|| reader.read()).transpose()?;
        let is_last = |it: &Prepared| it.seq.0.checked_add(1).map(SegmentSeq) == Some(next_segment_seq);
        codec::ensure(prepared.as_deref().is_none_or(is_last), "the number of a prepared segment")?;
        Ok(Self {
            span,
            state,
            parents,
            next_segment_seq,
            sealed_end,
            start,
            removed_until,
            load_splits,
            compaction,
            prepared,
        })
    }
}

/// Not a tag of [`SegmentState`].
const REMOTE_TAG: u8 = 5;

impl Codec for Segment {
    const BYTES_MIN: usize = <(Offset, Vec<NodeId>, WallTime)>::BYTES_MIN + SegmentState::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        self.start.encode_to(out);
        self.replicas.encode_to(out);
        self.opened_at.encode_to(out);
        self.remote.iter().for_each(|remote| (REMOTE_TAG, **remote).encode_to(out));
        self.state.encode_to(out);
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        let (start, replicas, opened_at) = reader.read()?;
        let has_remote = reader.rest().starts_with(&[REMOTE_TAG]);
        let remote = has_remote.then(|| reader.u8().and_then(|_| reader.read())).transpose()?;
        Ok(Self { start, replicas, opened_at, state: reader.read()?, remote })
    }
}

impl Codec for SegmentState {
    const BYTES_MIN: usize = u8::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        match *self {
            Self::Active => 1_u8.encode_to(out),
            Self::Sealed(sealed @ Sealed { summary: Some(summary), .. }) => {
                (4_u8, (sealed, sealed.lost, summary)).encode_to(out);
            }
            Self::Sealed(sealed) if sealed.lost == 0 => (2_u8, sealed).encode_to(out),
            Self::Sealed(sealed) => (3_u8, sealed, sealed.lost).encode_to(out),
        }
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        match reader.u8()? {
            1 => Ok(Self::Active),
            2 => reader.read().map(Self::Sealed),
            3 => {
                let (sealed, lost) = reader.read()?;
                codec::ensure(lost > 0, "a lost-record count of zero")?;
                Ok(Self::Sealed(Sealed { lost, ..sealed }))
            }
            4 => {
                let (sealed, lost, summary) = reader.read()?;
                Ok(Self::Sealed(Sealed { lost, summary: Some(summary), ..sealed }))
            }
            _ => Err(codec::Error::Invalid("a segment's state")),
        }
    }
}
