//! The in-memory location that all nodes of one test share.

use std::cell::RefCell;
use std::rc::Rc;

use archive::{ErrorKind, Memory, Reply, Request, StoreError};

type Filter = Box<dyn Fn(&Request) -> Option<ErrorKind>>;

thread_local! {
    static STORE: Rc<Memory> = Rc::default();
    static REFUSED: RefCell<Filter> = RefCell::new(Box::new(|_| None));
}

pub(super) fn store() -> Rc<Memory> {
    STORE.with(Rc::clone)
}

/// Makes the matching requests fail as unavailable, in place of any earlier filter.
pub(super) fn refuse(filter: impl Fn(&Request) -> bool + 'static) {
    refuse_as(ErrorKind::Unavailable, filter);
}

pub(super) fn refuse_as(kind: ErrorKind, filter: impl Fn(&Request) -> bool + 'static) {
    REFUSED.set(Box::new(move |request| filter(request).then_some(kind)));
}

pub(super) fn perform(request: Request) -> Result<Reply, StoreError> {
    if let Some(kind) = REFUSED.with_borrow(|filter| filter(&request)) {
        return Err(StoreError::new(kind, "refused by the test"));
    }
    store().apply(request)
}
