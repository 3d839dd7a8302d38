//! The last step in verifying a sealed replica: rereading its `copy.meta`.
//!
//! That file is read once at startup and rarely written after the seal. Corruption in it would go unnoticed
//! until the next startup, and would then take an intact replica out of service. The correct content is still
//! in memory, so the file is rewritten immediately. A failed read is handled and logged the same way.

use super::Replica;
use crate::disk::{self, FileId, Output, Step};
use crate::format::meta::{META_BYTES, Meta};
use crate::segment::layout;
use crate::store::shared_state::{JobOwner, SharedState};
use crate::store::{LogEvent, Reply, Report, RequestId};

/// The `copy.meta` check of a replica whose log is intact. It counts as a read, so no exclusive task starts
/// meanwhile.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct Recheck {
    request: RequestId,
    report: Report,
    /// The handle while the file is being read; `None` while it is being rewritten.
    reading: Option<FileId>,
}

impl Replica {
    /// Checks `copy.meta`, rewrites it if necessary, and then replies to the verification.
    pub(super) fn recheck(&mut self, shared: &mut SharedState, request: RequestId, report: Report) {
        if shared.is_meta_deferred(self.meta.segment) {
            return shared.reply(request, Reply::Verified(report));
        }
        let segment = self.meta.segment;
        let file = shared.new_file();
        let open = Step::Open { file, path: layout::meta(segment) };
        let steps = vec![open, Step::Read { file, at: 0, len: META_BYTES + 1 }];
        self.reads += 1;
        shared.submit(JobOwner::Recheck(segment, Recheck { request, report, reading: Some(file) }), steps);
    }

    pub(in crate::store) fn on_recheck_step(
        &mut self,
        shared: &mut SharedState,
        task: Recheck,
        result: Result<Output, disk::Error>,
    ) {
        let segment = self.meta.segment;
        let outcome = match task.reading {
            Some(file) => {
                shared.submit(JobOwner::BestEffort, vec![Step::Close(file)]);
                let is_own = |meta: Meta| meta.identity() == self.meta.identity();
                if !matches!(result, Ok(Output::Data(data)) if Meta::decode(&data).is_ok_and(is_own)) {
                    shared.totals.damaged.meta += 1;
                    return self
                        .replace_meta(shared, JobOwner::Recheck(segment, Recheck { reading: None, ..task }));
                }
                Ok(())
            }
            None => self
                .check_meta_write(result)
                .inspect(|()| shared.log_event(LogEvent::MetaRewritten { segment })),
        };
        self.reads -= 1;
        shared.reply(task.request, outcome.map_or_else(Reply::Failed, |()| Reply::Verified(task.report)));
        self.drain_queue(shared);
    }
}
