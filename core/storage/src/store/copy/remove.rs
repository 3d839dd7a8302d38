//! Removing a copy.
//!
//! The intent is recorded first and `copy.meta` goes last: a crash between the two leaves a removal that the next start
//! finishes. The log is put aside for reuse, or gives its blocks back when it is its turn (`removals`).
//!
//! ```text
//! Mark ─┬─▶ Recycle ──────────────┬─▶ Meta ─▶ Dir
//!       └─▶ Waits ◀─▶ Shrink      │
//!             └─────▶ Unlink ─────┘
//! ```

use super::{Copy, Task};
use crate::disk::{self, ErrorKind, Name, Output, Step};
use crate::format::meta::Meta;
use crate::planted::Bug;
use crate::segment::layout;
use crate::store::desk::{Desk, Owner};
use crate::store::removals::{Cut, Garbage};
use crate::store::spares::Recycled;
use crate::store::{Error, Reply, RequestId};

/// A copy being removed.
#[derive(Debug)]
pub(super) struct Delete {
    /// `None` when a start finishes what an earlier life began.
    request: Option<RequestId>,
    stage: Removing,
}

#[derive(Debug)]
enum Removing {
    /// The intent is being recorded.
    Mark,
    /// The log is being put aside for reuse: under this name, with so many bytes.
    Recycle(Name, u64),
    /// The log waits for its turn; nothing is at the disk.
    Waits,
    /// Its end is being cut off.
    Shrink(Cut),
    /// It is being removed, in its turn or out of it.
    Unlink(Option<Cut>),
    /// The file that explains the directory is being removed.
    Meta,
    /// The directory is being removed.
    Dir,
}

impl Copy {
    pub(super) fn start_delete(&mut self, desk: &mut Desk, request: RequestId) {
        self.delete(desk, Some(request));
    }

    /// Removes the copy, for a request or to finish what an earlier life began.
    pub(in crate::store) fn delete(&mut self, desk: &mut Desk, request: Option<RequestId>) {
        self.meta.deleting = true;
        self.task = Some(Box::new(Task::Delete(Delete { request, stage: Removing::Mark })));
        self.replace_meta(desk, Owner::Task(self.meta.segment));
    }

    pub(super) fn delete_done(&mut self, desk: &mut Desk, task: Delete, result: Result<Output, disk::Error>) {
        let (request, segment) = (task.request, self.meta.segment);
        match task.stage {
            Removing::Recycle(..) => desk.recycling -= 1,
            Removing::Shrink(cut) | Removing::Unlink(Some(cut)) => desk.removals.ended(cut),
            Removing::Mark | Removing::Waits | Removing::Unlink(None) | Removing::Meta | Removing::Dir => {}
        }
        match (task.stage, result) {
            // On a full volume the intent cannot be recorded, and space is what removal gives back.
            (Removing::Mark, marked) => {
                if marked.as_ref().is_err_and(|error| error.kind == ErrorKind::Full) {
                    desk.ran_out_of_space();
                }
                self.remove_log(desk, request, marked.is_ok());
            }
            (Removing::Waits, _) => unreachable!("nothing was asked of the disk"),
            (Removing::Recycle(name, len), Ok(_)) => {
                desk.recycled.push_back(Recycled { name, len, since: desk.now });
                self.remove_meta(desk, request);
            }
            (Removing::Recycle(..), Err(error))
                if error.kind == ErrorKind::NotFound && desk.config.has_bug(Bug::ForgetFailedRename) =>
            {
                self.remove_meta(desk, request);
            }
            // Whatever kept the file from being put aside or made shorter, it can still be removed.
            (Removing::Recycle(..) | Removing::Shrink(_), Err(_)) => self.unlink_log(desk, request),
            (Removing::Shrink(cut), Ok(_)) => {
                desk.removals.go_on(Garbage::Copy(segment), cut);
                self.wait_for_turn(request);
            }
            (Removing::Unlink(_), Ok(_)) => self.remove_meta(desk, request),
            (Removing::Unlink(_), Err(error)) if error.kind == ErrorKind::NotFound => {
                self.remove_meta(desk, request)
            }
            (Removing::Meta, Ok(_)) => self.remove_dir(desk, request),
            (Removing::Meta, Err(error)) if error.kind == ErrorKind::NotFound => {
                self.remove_dir(desk, request)
            }
            (Removing::Dir, Ok(_)) => {
                desk.marks.remove(&segment);
                self.deleted(desk, request);
            }
            // Somebody else's files keep the directory, which nothing explains any more.
            (Removing::Dir, Err(error))
                if matches!(error.kind, ErrorKind::NotEmpty | ErrorKind::NotFound) =>
            {
                self.deleted(desk, request);
            }
            (Removing::Unlink(_) | Removing::Meta | Removing::Dir, Err(error)) => {
                self.aside_clean = false;
                if let Some(request) = request {
                    desk.reply(request, Reply::Failed(Error::Storage(error)));
                }
            }
        }
    }

    fn remove_log(&mut self, desk: &mut Desk, request: Option<RequestId>, is_marked: bool) {
        let segment = self.meta.segment;
        let allocated = self.log.as_ref().map_or(self.meta.durable_position, |log| log.allocated);
        let sound = self.meta.latched.is_none() && self.log.as_ref().is_none_or(|log| log.stopped.is_none());
        if let Some(mut log) = self.log.take() {
            log.close(desk);
        }
        desk.journal.forget(segment);
        desk.run(Owner::Nobody, vec![Step::Remove(layout::index(segment, self.meta.base))]);
        let kept = desk.recycled.len() + desk.recycling;
        let room = kept < desk.config.recycled_files_max && !desk.is_short_of_space();
        if sound && room && allocated >= desk.config.recycled_bytes_min {
            self.recycle_log(desk, request, allocated);
        } else if is_marked {
            desk.removals.add(Garbage::Copy(segment), allocated);
            self.wait_for_turn(request);
        } else {
            // All at once: a start would take what is left for a copy that has lost its end.
            self.unlink_log(desk, request);
        }
    }

    fn recycle_log(&mut self, desk: &mut Desk, request: Option<RequestId>, len: u64) {
        let segment = self.meta.segment;
        desk.recycling += 1;
        let (dir, name) = (desk.recycle_dir(), desk.new_recycled());
        desk.run(Owner::Nobody, vec![Step::CreateDir(dir.clone()), Step::SyncDir(None)]);
        let to = desk.recycle_path(name.clone());
        let from = layout::log(segment, self.meta.base);
        // Only once both names are settled is the file surely in one place: see `start` for a crash in between.
        let source = Step::SyncDir(Some(layout::dir(segment)));
        let steps = vec![Step::Rename { from, to }, source, Step::SyncDir(Some(dir))];
        self.removing(desk, request, Removing::Recycle(name, len), steps);
    }

    fn wait_for_turn(&mut self, request: Option<RequestId>) {
        self.task = Some(Box::new(Task::Delete(Delete { request, stage: Removing::Waits })));
    }

    /// It is the turn of the log, which has waited for it.
    pub(in crate::store) fn cut_log(&mut self, desk: &mut Desk, cut: Cut) {
        let Some(&Task::Delete(Delete { request, stage: Removing::Waits })) = self.task.as_deref() else {
            unreachable!("a copy that waits for its turn does nothing else")
        };
        let Meta { segment, base, .. } = self.meta;
        let stage = if cut.is_last() { Removing::Unlink(Some(cut)) } else { Removing::Shrink(cut) };
        self.task = Some(Box::new(Task::Delete(Delete { request, stage })));
        desk.cut(Owner::Task(segment), layout::log(segment, base), cut);
    }

    fn unlink_log(&mut self, desk: &mut Desk, request: Option<RequestId>) {
        let log = layout::log(self.meta.segment, self.meta.base);
        self.removing(desk, request, Removing::Unlink(None), vec![Step::Remove(log)]);
    }

    fn remove_meta(&mut self, desk: &mut Desk, request: Option<RequestId>) {
        let segment = self.meta.segment;
        let dir = Some(layout::dir(segment));
        desk.run(Owner::Nobody, vec![Step::Remove(layout::meta_aside(segment))]);
        // The log is gone for good before the file that explains it: a crash leaves a removal to finish, never
        // bytes that nothing explains.
        let steps = vec![Step::SyncDir(dir.clone()), Step::Remove(layout::meta(segment)), Step::SyncDir(dir)];
        self.removing(desk, request, Removing::Meta, steps);
    }

    fn remove_dir(&mut self, desk: &mut Desk, request: Option<RequestId>) {
        let segment = self.meta.segment;
        let mut steps = vec![Step::RemoveDir(layout::dir(segment))];
        // Durable together: what was removed in order is not gone.
        steps.extend(desk.marks.contains(&segment).then(|| Step::RemoveDir(layout::mark(segment))));
        steps.push(Step::SyncDir(None));
        self.removing(desk, request, Removing::Dir, steps);
    }

    fn removing(&mut self, desk: &mut Desk, request: Option<RequestId>, stage: Removing, steps: Vec<Step>) {
        self.task = Some(Box::new(Task::Delete(Delete { request, stage })));
        desk.run(Owner::Task(self.meta.segment), steps);
    }

    fn deleted(&mut self, desk: &mut Desk, request: Option<RequestId>) {
        self.gone = true;
        desk.unrecorded.remove(&self.meta.segment);
        desk.unmark(self.meta.segment);
        if let Some(request) = request {
            desk.reply(request, Reply::Deleted);
        }
    }
}
