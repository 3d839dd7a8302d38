//! Overwrites a corrupt region of a quarantined replica with the same batches from another replica.
//!
//! A batch has the same byte position in every replica of its segment. A patch therefore moves nothing, and
//! an interrupted one leaves the region as corrupt as it was. The replica stays quarantined.

use bytes::Bytes;

use super::{Replica, Task};
use crate::disk::{self, Output, Step};
use crate::format::batch::Batch;
use crate::store::shared_state::{JobOwner, SharedState};
use crate::store::{Error, Reply, RequestId};

impl Replica {
    pub(super) fn start_patch(
        &mut self,
        shared: &mut SharedState,
        request: RequestId,
        position: u64,
        batches: Vec<Batch>,
    ) {
        let extent = self.extent();
        let identity = self.meta.identity();
        let len: u64 = batches.iter().map(|batch| batch.header.frame_len()).sum();
        let applies = self.meta.quarantined.is_some() && position.saturating_add(len) <= extent.bytes;
        let Some(log) = self.log.as_mut().filter(|_| applies) else {
            return shared.reply(request, Reply::Failed(Error::OutOfSync { end: extent.end }));
        };
        let frame =
            |batch: Batch| [Bytes::copy_from_slice(&batch.header.encode(identity, position)), batch.payload];
        let data = batches.into_iter().flat_map(frame).collect();
        // The current handle may be poisoned, and a file has one writer at a time.
        log.close(shared);
        let file = shared.new_file();
        let path = log.path();
        self.task = Some(Box::new(Task::Patch(request)));
        shared.submit(
            JobOwner::Task(self.meta.segment),
            vec![Step::Open { file, path }, Step::Write { file, at: position, data }, Step::Sync(file)],
        );
        shared.submit(JobOwner::BestEffort, vec![Step::Close(file)]);
    }

    pub(super) fn on_patch_completed(
        &mut self,
        shared: &mut SharedState,
        request: RequestId,
        result: Result<Output, disk::Error>,
    ) {
        if let Err(error) = result {
            return shared.reply(request, Reply::Failed(Error::Storage(error)));
        }
        // A scan finds any other damage again, except for a lost tail.
        self.damage = self.damage.filter(|_| self.meta.end_unknown);
        shared.reply(request, Reply::Inspected(self.extent()));
    }
}
