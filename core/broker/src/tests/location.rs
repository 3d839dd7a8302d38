//! The in-memory location that all nodes of one test share.

use std::cell::RefCell;
use std::rc::Rc;

use archive::{ErrorKind, Memory, Reply, Request, StoreError};

type Filter = Box<dyn Fn(&Request) -> bool>;

thread_local! {
    static STORE: Rc<Memory> = Rc::default();
    static REFUSED: RefCell<Filter> = RefCell::new(Box::new(|_| false));
}

pub(super) fn store() -> Rc<Memory> {
    STORE.with(Rc::clone)
}

/// Makes the matching requests fail as unavailable, in place of any earlier filter.
pub(super) fn refuse(filter: impl Fn(&Request) -> bool + 'static) {
    REFUSED.set(Box::new(filter));
}

pub(super) fn perform(request: Request) -> Result<Reply, StoreError> {
    if REFUSED.with_borrow(|filter| filter(&request)) {
        return Err(StoreError::new(ErrorKind::Unavailable, "refused by the test"));
    }
    store().apply(request)
}
