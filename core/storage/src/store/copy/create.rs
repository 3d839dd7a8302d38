//! Making a copy.
//!
//! A directory is ours once it holds a `copy.meta` that names its segment. Creation writes that file first and
//! syncs every name: a crash before it leaves nothing that could be mistaken for a copy, and nothing that was not
//! ours is ever touched.

use types::WallTime;

use super::log::{Log, Mark};
use super::{Copy, Task};
use crate::disk::{self, ErrorKind, FileId, Name, Output, Step};
use crate::format::meta::Meta;
use crate::planted::Bug;
use crate::segment::index::Sparse;
use crate::segment::layout;
use crate::store::desk::{Desk, Owner};
use crate::store::{Error, Reply, RequestId};

/// A copy being created.
#[derive(Debug)]
pub(super) struct Create {
    request: RequestId,
    file: FileId,
    recycled: Option<Name>,
    /// Which step of its job makes the mark, if one does.
    mark_step: Option<usize>,
    stage: Making,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Making {
    /// It has not begun: too many files are open. The copy is expected to fill, or not.
    Waits { expect_full: bool },
    /// Everything in one job, the directory included.
    All,
    /// The directory exists: is it empty?
    Look,
    /// Everything but the directory.
    Files,
}

impl Copy {
    /// Makes the copy that `meta` says from nothing.
    pub(in crate::store) fn create(
        desk: &mut Desk,
        request: RequestId,
        meta: Meta,
        expect_full: bool,
    ) -> Self {
        let mut copy = Self::new(Meta { born: desk.journal.born(), ..meta });
        let stage = Making::Waits { expect_full };
        let task = Create { request, file: desk.new_file(), recycled: None, mark_step: None, stage };
        copy.task = Some(Box::new(Task::Create(task)));
        if desk.may_open() {
            copy.begin_creation(desk);
        } else {
            copy.want_open(desk);
        }
        copy
    }

    /// Begins the creation, if it has been waiting.
    pub(super) fn begin_creation(&mut self, desk: &mut Desk) {
        let Some(Task::Create(Create { stage: Making::Waits { expect_full }, request, file, .. })) =
            self.task.as_deref()
        else {
            return;
        };
        let recycled = if *expect_full { desk.take_file() } else { None };
        let task = Create { request: *request, file: *file, recycled, mark_step: None, stage: Making::All };
        desk.opening += 1;
        self.make(desk, task);
    }

    fn make(&mut self, desk: &mut Desk, mut task: Create) {
        let segment = self.meta.segment;
        let dir = layout::dir(segment);
        let log = layout::log(segment, self.meta.base);
        let mut steps = Vec::new();
        if task.stage == Making::All {
            steps.push(Step::CreateDir(dir.clone()));
        } else {
            desk.run(Owner::Nobody, vec![Step::Remove(layout::meta_aside(segment))]);
            // The failed attempt may have been for another base.
            let failed = desk.half_created.get(&segment).copied();
            for base in failed.into_iter().chain([self.meta.base]) {
                desk.run(Owner::Nobody, vec![Step::Remove(layout::log(segment, base))]);
            }
        }
        steps.extend(self.meta_steps(desk));
        match &task.recycled {
            Some(name) => {
                let from = desk.recycle_path(name.clone());
                steps.push(Step::Rename { from, to: log.clone() });
                steps.push(Step::SyncDir(Some(desk.recycle_dir())));
            }
            None => steps.push(Step::Create { file: task.file, path: log.clone() }),
        }
        let syncs = !desk.config.has_bug(Bug::SkipDirSync);
        if syncs {
            steps.push(Step::SyncDir(Some(dir)));
            steps.push(Step::SyncDir(None));
        }
        // Only once the copy's own name is durable: a loss of power would keep the mark of a copy that never was.
        if !desk.marks.contains(&segment) {
            if task.stage != Making::All {
                desk.run(Owner::Nobody, vec![Step::RemoveDir(layout::mark(segment))]);
            }
            task.mark_step = Some(steps.len());
            steps.push(Step::CreateDir(layout::mark(segment)));
            steps.extend(syncs.then_some(Step::SyncDir(None)));
        }
        if task.recycled.is_some() {
            steps.push(Step::Open { file: task.file, path: log });
        }
        self.task = Some(Box::new(Task::Create(task)));
        desk.run(Owner::Task(segment), steps);
    }

    pub(super) fn create_done(&mut self, desk: &mut Desk, task: Create, result: Result<Output, disk::Error>) {
        let segment = self.meta.segment;
        match (task.stage, result) {
            (Making::All | Making::Files, Ok(output)) => self.created(desk, &task, &output),
            (Making::All, Err(error)) if error.kind == ErrorKind::Exists && error.step == 0 => {
                if desk.half_created.contains_key(&segment) {
                    return self.make(desk, Create { stage: Making::Files, ..task });
                }
                self.task = Some(Box::new(Task::Create(Create { stage: Making::Look, ..task })));
                desk.run(Owner::Task(segment), vec![Step::List(Some(layout::dir(segment)))]);
            }
            (Making::Look, Ok(Output::Entries(entries))) => {
                // An earlier life may have crashed between the directory and its `copy.meta`.
                if entries.iter().all(|entry| entry.name == layout::META_ASIDE && !entry.is_dir) {
                    return self.make(desk, Create { stage: Making::Files, ..task });
                }
                self.not_created(desk, &task, Error::Exists);
                let is_ours =
                    |name: &str| layout::is_log(name) || layout::is_index(name) || name == layout::META_ASIDE;
                if self.meta.rebuilding
                    && self.queue.is_empty()
                    && entries.iter().all(|entry| is_ours(&entry.name))
                {
                    // A copy belongs here, so this is one that lost its `copy.meta`: it is mended like one whose is damaged.
                    *self = Self::unreadable(segment);
                }
            }
            (Making::Waits { .. }, Ok(_)) => unreachable!("nothing was asked of the disk"),
            (Making::Look, Ok(Output::Done | Output::Length(_) | Output::Data(_))) => {
                self.not_created(desk, &task, Error::Exists);
            }
            (Making::Waits { .. } | Making::All | Making::Look | Making::Files, Err(error)) => {
                let is_full = error.kind == ErrorKind::Full;
                if is_full {
                    desk.ran_out_of_space();
                }
                let made_nothing =
                    task.stage == Making::Look || (is_full && task.stage == Making::All && error.step == 0);
                let made_mark = task.mark_step.is_some_and(|step| step < error.step);
                self.not_created(desk, &task, Error::Storage(error));
                if !made_nothing {
                    desk.half_created.insert(segment, self.meta.base);
                    if is_full {
                        self.unmake(desk, made_mark);
                    }
                }
            }
        }
    }

    fn created(&mut self, desk: &mut Desk, task: &Create, output: &Output) {
        let segment = self.meta.segment;
        let allocated = match output {
            Output::Length(len) => *len,
            Output::Done | Output::Data(_) | Output::Entries(_) => 0,
        };
        desk.half_created.remove(&segment);
        desk.marks.insert(segment);
        self.aside_clean = true;
        let mark = Mark { end: self.meta.base, position: 0 };
        let path = layout::log(segment, self.meta.base);
        let mut log = Log::new(path, mark, Sparse::default(), allocated, WallTime::default());
        log.set_file(desk, segment, task.file);
        self.log = Some(Box::new(log));
        desk.reply(task.request, Reply::Created);
    }

    /// Removes what a creation left on a full volume: the node goes on, and no start comes that would.
    fn unmake(&self, desk: &mut Desk, made_mark: bool) {
        let (segment, dir) = (self.meta.segment, layout::dir(self.meta.segment));
        // Any of them may not be there.
        desk.run(Owner::Nobody, vec![Step::Remove(layout::log(segment, self.meta.base))]);
        desk.run(Owner::Nobody, vec![Step::Remove(layout::meta_aside(segment))]);
        // The mark goes before the copy, and in one job with it: alone it would say that records were here.
        let mut steps = Vec::from_iter(made_mark.then(|| Step::RemoveDir(layout::mark(segment))));
        steps.extend((!desk.marks.contains(&segment)).then_some(Step::SyncDir(None)));
        steps.extend([Step::SyncDir(Some(dir.clone())), Step::Remove(layout::meta(segment))]);
        desk.run(Owner::Nobody, steps);
        desk.run(
            Owner::Unmake(segment),
            vec![Step::SyncDir(Some(dir.clone())), Step::RemoveDir(dir), Step::SyncDir(None)],
        );
    }

    fn not_created(&mut self, desk: &mut Desk, task: &Create, error: Error) {
        desk.run(Owner::Nobody, vec![Step::Close(task.file)]);
        self.gone = true;
        desk.reply(task.request, Reply::Failed(error));
    }
}
