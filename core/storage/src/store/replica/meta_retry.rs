//! Retries a `copy.meta` read that failed at startup. A read error does not imply corruption.
//!
//! The read is retried periodically and on demand, once for all queued requests. Until it succeeds the
//! replica's state is unknown, and its journaled frames are retained.

use types::{Epoch, Offset, SegmentId};

use super::{Replica, Task};
use crate::disk::{self, ErrorKind, FileId, Output, Step};
use crate::format::batch::Nonce;
use crate::format::meta::{META_BYTES, Meta};
use crate::segment::layout;
use crate::store::replay::ReplaysByNonce;
use crate::store::shared_state::{JobOwner, SharedState};
use crate::store::{Damage, DamageClass, Error, LogEvent, Reply};

/// Whether a replica's `copy.meta` is available.
#[derive(Debug)]
pub(super) enum MetaState {
    /// `copy.meta` has been read, or is being written for the first time.
    Loaded,
    /// The read failed and will be retried.
    Pending(Box<DeferredReplay>),
    /// The file is corrupt or of a newer format, so the replica cannot be used.
    Unreadable,
}

/// Journal recovery results to apply once `copy.meta` has been read.
#[derive(Debug, Default)]
pub(super) struct DeferredReplay {
    /// The journal's contents for this segment.
    replays: ReplaysByNonce,
    /// Journal generations up to this one lost frames of unknown replicas.
    lost: Option<u64>,
}

/// The steps that read a replica's `copy.meta`, after an fsync of its directory if `syncs_dir`.
pub(in crate::store) fn read_meta(segment: SegmentId, file: FileId, syncs_dir: bool) -> Vec<Step> {
    let open = Step::Open { file, path: layout::meta(segment) };
    // Read one extra byte to detect an oversized file.
    let read = Step::Read { file, at: 0, len: META_BYTES + 1 };
    syncs_dir.then(|| Step::SyncDir(Some(layout::dir(segment)))).into_iter().chain([open, read]).collect()
}

impl Replica {
    /// A placeholder for a replica whose `copy.meta` read failed.
    pub(in crate::store) fn with_pending_meta(segment: SegmentId) -> Self {
        let meta = Meta::new(segment, Offset::ZERO, Nonce::default(), Epoch::ZERO);
        Self { meta_state: MetaState::Pending(Box::default()), ..Self::new(meta) }
    }

    /// A placeholder for a replica whose `copy.meta` is invalid. It is treated as corrupt, never as empty.
    pub(in crate::store) fn unreadable(segment: SegmentId) -> Self {
        Self { meta_state: MetaState::Unreadable, ..Self::with_pending_meta(segment) }
    }

    pub(in crate::store) fn is_meta_pending(&self) -> bool {
        matches!(self.meta_state, MetaState::Pending(_))
    }

    /// Whether `copy.meta` is temporarily or permanently unavailable.
    pub(in crate::store) fn is_meta_unavailable(&self) -> bool {
        !matches!(self.meta_state, MetaState::Loaded)
    }

    /// While `copy.meta` is pending, records that journal generations up to `sequence` lost frames.
    pub(in crate::store) fn defer_journal_loss(&mut self, sequence: u64) {
        if let MetaState::Pending(deferred) = &mut self.meta_state {
            deferred.lost = deferred.lost.max(Some(sequence));
        }
    }

    /// While `copy.meta` is pending, retains the journal's contents for this segment.
    pub(in crate::store) fn defer_replay(&mut self, replays: ReplaysByNonce) {
        if let MetaState::Pending(deferred) = &mut self.meta_state {
            deferred.replays = replays;
        }
    }

    /// Installs the decoded `copy.meta`, and resumes an interrupted deletion or writes a correction back.
    pub(in crate::store) fn load_meta(&mut self, shared: &mut SharedState, meta: Meta, is_corrected: bool) {
        let entry = shared.state_log.get(meta.segment);
        self.meta = entry.map_or(meta, |entry| entry.apply_to(meta));
        self.logged = entry.map(|entry| Box::new(entry.checkpoint()));
        self.meta_state = MetaState::Loaded;
        if shared.is_meta_deferred(meta.segment) {
            shared.queue_deferred_meta(meta.segment);
        } else if meta.sealed_at.is_some() {
            shared.on_sealed(meta.segment);
        }
        if meta.deleting {
            self.delete(shared, None);
        } else if is_corrected {
            shared.totals.damaged.meta += 1;
            shared.log_event(LogEvent::MetaCorrected { segment: meta.segment });
            // Jobs take effect in order, so this cannot overwrite a later fence or seal.
            self.replace_meta(shared, JobOwner::BestEffort);
            self.meta_tmp_absent = false;
        }
    }

    /// Retries the `copy.meta` read, unless one is in flight.
    pub(in crate::store) fn retry_meta_read(&mut self, shared: &mut SharedState) {
        if self.task.is_some() {
            return;
        }
        let segment = self.meta.segment;
        let file = shared.new_file();
        self.task = Some(Box::new(Task::ReadMeta(file)));
        shared.submit(JobOwner::Task(segment), read_meta(segment, file, true));
    }

    pub(super) fn on_meta_read(
        &mut self,
        shared: &mut SharedState,
        file: FileId,
        result: Result<Output, disk::Error>,
    ) {
        shared.submit(JobOwner::BestEffort, vec![Step::Close(file)]);
        let segment = self.meta.segment;
        let data = match result {
            Ok(Output::Data(data)) => data,
            Ok(Output::Done | Output::Length(_) | Output::Frames(_) | Output::Entries(_)) => {
                Default::default()
            }
            Err(error) if error.kind == ErrorKind::NotFound => {
                match shared.state_log.get(segment).and_then(|entry| entry.unwritten_meta()) {
                    Some(meta) => meta.encode(),
                    // There is no replica, and the directory is foreign.
                    None => return self.deleted = true,
                }
            }
            Err(error) => return self.fail_queued(shared, &Error::Storage(error)),
        };
        match Meta::decode_correcting(&data) {
            Ok((meta, _)) if meta.segment != segment => self.deleted = true,
            Ok((meta, is_corrected)) => {
                let previous = std::mem::replace(&mut self.meta_state, MetaState::Loaded);
                self.load_meta(shared, meta, is_corrected);
                shared.log_event(LogEvent::MetaRecovered { segment });
                let MetaState::Pending(deferred) = previous else { return };
                self.set_replay(&deferred.replays);
                if deferred.lost.is_some_and(|sequence| self.may_have_lost_frames(sequence)) {
                    self.quarantine_for_journal_loss(shared);
                }
            }
            Err(error) => {
                shared.log_event(LogEvent::MetaUnreadable { segment, detail: error.to_string() });
                shared.totals.damaged.meta += 1;
                self.meta_state = MetaState::Unreadable;
                self.fail_queued(shared, &Error::Damaged(META_DAMAGED));
            }
        }
    }

    fn fail_queued(&mut self, shared: &mut SharedState, error: &Error) {
        for (id, _) in self.queue.drain(..) {
            shared.reply(id, Reply::Failed(error.clone()));
        }
    }
}

/// The damage reported for a replica whose `copy.meta` is invalid.
pub(in crate::store) const META_DAMAGED: Damage =
    Damage { position: 0, offset: Offset::ZERO, class: DamageClass::Meta, resume_at: None };
