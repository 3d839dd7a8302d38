//! Finds the uploads that still hold a deleted segment, because its neighbours share them.

use types::codec::Codec;
use types::{RangeId, SegmentId};

use super::{Remote, Segment, UploadName, Vnode};

/// Whether a segment's upload also holds the adjacent segments of its range. Those without offsets do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct Sharing {
    pub with_previous: bool,
    pub with_next: bool,
}

impl Sharing {
    /// Sets the field in the copies of consecutive segments.
    pub fn mark<'a>(remotes: impl IntoIterator<Item = &'a mut Remote>) {
        let mut previous: Option<&mut Remote> = None;
        for remote in remotes {
            if let Some(previous) = previous.filter(|previous| previous.upload == remote.upload) {
                previous.sharing.with_next = true;
                remote.sharing.with_previous = true;
            }
            previous = Some(remote);
        }
    }
}

/// Adjacent rows whose upload also holds a segment that no longer uses it.
#[derive(Debug)]
pub struct Remainder<'a> {
    pub rows: Vec<(SegmentId, &'a Segment)>,
    /// The next row, if the upload goes on there. Its list may hide more of the remainder.
    pub successor: Option<(SegmentId, &'a Segment)>,
}

impl Remainder<'_> {
    /// The row that must be unfolded before the remainder is known completely.
    #[must_use]
    pub fn folded_successor(&self) -> Option<(SegmentId, Remote)> {
        let (id, row) = self.successor.filter(|(_, row)| row.is_folded())?;
        Some((id, *row.remote.as_deref()?))
    }
}

impl Vnode {
    /// Oldest first. No row beside a remainder is folded again, so a fold never hides a missing neighbour.
    #[must_use]
    pub fn remainders(&self, range: RangeId) -> Vec<Remainder<'_>> {
        let rows =
            Vec::from_iter(self.segments_of(range).filter(|(_, row)| row.next_start() != Some(row.start)));
        let mut runs =
            rows.chunk_by(|(_, earlier), (_, later)| upload_of(earlier) == upload_of(later)).peekable();
        let mut found = Vec::new();
        let mut follows_fold = false;
        while let Some(run) = runs.next() {
            let (_, first) = run[0];
            let (_, last) = run[run.len() - 1];
            let successor = runs.peek().map(|next| next[0]).filter(|_| sharing_of(last).with_next);
            let lacks_previous = sharing_of(first).with_previous && !follows_fold;
            let lacks_next = sharing_of(last).with_next && !successor.is_some_and(|(_, row)| row.is_folded());
            if lacks_previous || lacks_next {
                found.push(Remainder { rows: run.to_vec(), successor });
            }
            follows_fold = last.is_folded();
        }
        found
    }
}

fn upload_of(row: &Segment) -> Option<UploadName> {
    row.remote.as_ref().map(|remote| remote.upload)
}

fn sharing_of(row: &Segment) -> Sharing {
    row.remote.as_ref().map(|remote| remote.sharing).unwrap_or_default()
}
