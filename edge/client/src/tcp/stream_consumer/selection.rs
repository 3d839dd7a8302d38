//! The task of a stream consumer with a selection, which passes on the pages of a [`Scanner`].

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use types::record::RecordScanner;
use wire::Page;

use super::Shared;
use crate::consumer::Delivery;
use crate::{Error, Event, Scanner};

/// Reports [`Event::CaughtUp`] only at the end of the selection.
pub(super) async fn run(mut scanner: Scanner, shared: Arc<Shared>) -> Result<(), Error> {
    let events = Arc::clone(&shared);
    scanner.on_event(move |event| events.inbox().report(event.clone()));
    // The inbox decides that.
    scanner.fail_on_loss(false);
    while let Some(page) = Box::pin(scanner.next()).await? {
        let mut slices = VecDeque::from(page.records);
        while !slices.is_empty() {
            let wanted = shared.inbox().fetch_size();
            let Some(max) = wanted else {
                shared.changed.notified().await;
                continue;
            };
            let page = take_page(&mut slices, max);
            shared.inbox().deliver(Delivery { page, ..Delivery::default() })?;
        }
    }
    shared.inbox().report(Event::CaughtUp);
    Ok(())
}

/// Removes up to `max` records from the front of `slices`, which were validated on arrival.
fn take_page(slices: &mut VecDeque<Bytes>, max: u32) -> Page {
    let mut page = Page::default();
    while page.count < max
        && let Some(mut slice) = slices.pop_front()
    {
        let counted = (page.count + 1..=max).zip(RecordScanner::new(&slice).flatten());
        let Some((count, end)) = counted.map(|(count, span)| (count, span.end)).last() else { continue };
        page.count = count;
        page.records.push(slice.split_to(end));
        if !slice.is_empty() {
            slices.push_front(slice);
        }
    }
    page
}
