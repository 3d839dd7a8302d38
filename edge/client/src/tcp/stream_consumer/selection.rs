//! The task of a stream consumer with a selection, which passes on the pages of a [`Scanner`].

use std::sync::Arc;

use super::Shared;
use crate::consumer::Delivery;
use crate::{Error, Event, Scanner};

/// Reports [`Event::CaughtUp`] only at the end of the selection.
pub(super) async fn run(mut scanner: Scanner, shared: Arc<Shared>) -> Result<(), Error> {
    let events = Arc::clone(&shared);
    scanner.on_event(move |event| events.inbox().report(event.clone()));
    // The inbox decides that.
    scanner.fail_on_loss(false);
    while let Some(mut rest) = Box::pin(scanner.next()).await? {
        while rest.count > 0 {
            let wanted = shared.inbox().fetch_size();
            let Some(max) = wanted else {
                shared.changed.notified().await;
                continue;
            };
            let page = rest.split_to(max);
            shared.inbox().deliver(Delivery { page, ..Delivery::default() })?;
        }
    }
    shared.inbox().report(Event::CaughtUp);
    Ok(())
}
