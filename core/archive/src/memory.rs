//! A location in memory, for tests and the simulator.

use std::cell::{RefCell, RefMut};
use std::ops::Bound;

use bytes::Bytes;
use futures_util::FutureExt as _;
use types::collections::SortedMap;

use crate::object::corrupt;
use crate::{ErrorKind, LIST_PAGE_MAX, Reply, Request, Result, Store, StoreError};

/// A store without faults or delays. A clone is an independent copy.
#[derive(Clone, Debug, Default)]
pub struct Memory(RefCell<SortedMap<String, Bytes>>);

impl Memory {
    /// Runs a procedure on a store that never waits. Panics if it does.
    pub fn run<T>(procedure: impl Future<Output = T>) -> T {
        procedure.now_or_never().expect("the store answers at once")
    }

    /// The objects by path, to inspect or to damage.
    pub fn objects(&self) -> RefMut<'_, SortedMap<String, Bytes>> {
        self.0.borrow_mut()
    }

    pub fn apply(&self, request: Request) -> Result<Reply> {
        let mut objects = self.objects();
        match request {
            Request::Put { path, .. } if objects.contains_key(&path) => {
                Err(StoreError::new(ErrorKind::Exists, format!("{path} exists")))
            }
            Request::Put { path, data } => {
                objects.insert(path, data.concat().into());
                Ok(Reply::Done)
            }
            Request::Get { path, range } => {
                let missing = || StoreError::new(ErrorKind::NotFound, format!("{path} is missing"));
                let object = objects.get(&path).ok_or_else(missing)?;
                let [start, end] = [range.start, range.end].map(|at| at.min(object.len() as u64) as usize);
                if start < end {
                    Ok(Reply::Data(object.slice(start..end)))
                } else {
                    Err(corrupt(&path, "is too short"))
                }
            }
            Request::List { directory, after } => {
                let prefix = if directory.is_empty() {
                    directory
                } else {
                    format!("{}/", directory.trim_end_matches('/'))
                };
                let from = Bound::Excluded(after.unwrap_or_default().max(prefix.clone()));
                let below =
                    objects.range((from, Bound::Unbounded)).take_while(|(path, _)| path.starts_with(&prefix));
                Ok(Reply::Listed(
                    below.take(LIST_PAGE_MAX).map(|(path, it)| (path.clone(), it.len() as u64)).collect(),
                ))
            }
            Request::Delete { path } => {
                objects.remove(&path);
                Ok(Reply::Done)
            }
        }
    }
}

impl Store for Memory {
    async fn perform(&self, request: Request) -> Result<Reply> {
        self.apply(request)
    }
}
