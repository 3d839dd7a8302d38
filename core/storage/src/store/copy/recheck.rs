//! The last step of verifying a sealed copy: its `copy.meta` is read again.
//!
//! That file is read once, at the start, and seldom written after the seal. Rot in it would stay unseen until the next
//! start, and then take a copy out of service whose records are all there. What it should say is still in memory, so it is
//! written anew at once; also when only the read of it failed, which is told in the same words.

use super::Copy;
use crate::disk::{self, FileId, Output, Step};
use crate::format::meta::{META_BYTES, Meta};
use crate::segment::layout;
use crate::store::desk::{Desk, Owner};
use crate::store::{Notice, Reply, Report, RequestId};

/// A copy whose log was found intact. It counts as a read: nothing that changes the copy begins meanwhile.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct Recheck {
    request: RequestId,
    report: Report,
    /// The file while it is read; `None` while it is written.
    reading: Option<FileId>,
}

impl Copy {
    /// Answers a verification once `copy.meta` is known to be right.
    pub(super) fn recheck(&mut self, desk: &mut Desk, request: RequestId, report: Report) {
        let (segment, file) = (self.meta.segment, desk.new_file());
        let open = Step::Open { file, path: layout::meta(segment) };
        let steps = vec![open, Step::Read { file, at: 0, len: META_BYTES + 1 }];
        self.reads += 1;
        desk.run(Owner::Recheck(segment, Recheck { request, report, reading: Some(file) }), steps);
    }

    pub(in crate::store) fn recheck_done(
        &mut self,
        desk: &mut Desk,
        task: Recheck,
        result: Result<Output, disk::Error>,
    ) {
        let segment = self.meta.segment;
        let outcome = match task.reading {
            Some(file) => {
                desk.run(Owner::Nobody, vec![Step::Close(file)]);
                let is_own = |meta: Meta| meta.identity() == self.meta.identity();
                if !matches!(result, Ok(Output::Data(data)) if Meta::decode(&data).is_ok_and(is_own)) {
                    return self
                        .replace_meta(desk, Owner::Recheck(segment, Recheck { reading: None, ..task }));
                }
                Ok(())
            }
            None => self.recorded(result).inspect(|()| desk.notice(Notice::MetaRewritten { segment })),
        };
        self.reads -= 1;
        desk.reply(task.request, outcome.map_or_else(Reply::Failed, |()| Reply::Verified(task.report)));
        self.drain(desk);
    }
}
