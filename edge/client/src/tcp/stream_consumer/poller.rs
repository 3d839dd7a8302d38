//! The task of a stream consumer without a group, which runs the fetches of a [`Poller`].

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use wire::request::Fetch;

use super::Shared;
use crate::consumer::{Delivery, Poller, SILENCE_MAX};
use crate::tcp::clock::Clock;
use crate::{Client, Error, Options};

pub(super) async fn run(mut poller: Poller, options: Arc<Options>, shared: Arc<Shared>) -> Result<(), Error> {
    let clock = Clock::start();
    let mut client = None;
    loop {
        let next = poller.next_fetch(&shared.inbox());
        let Some(request) = next else {
            shared.changed.notified().await;
            continue;
        };
        let wait = Duration::from_millis(request.wait_ms.into());
        let limit = if poller.is_idle() { wait + SILENCE_MAX } else { Duration::MAX };
        let fetched = fetch(&mut client, &options, request, limit).await;
        if let Err(error) = fetched.and_then(|delivery| poller.on_page(delivery, &mut shared.inbox())) {
            let delay = poller.on_failure(error, &mut shared.inbox(), clock.now())?;
            sleep(delay).await;
        }
    }
}

async fn fetch(
    client: &mut Option<Client>,
    options: &Arc<Options>,
    fetch: Fetch,
    limit: Duration,
) -> Result<Delivery, Error> {
    let client = match client {
        Some(client) => client,
        None => client.insert(Client::open(Arc::clone(options)).await?),
    };
    let fetched = timeout(limit, client.fetch_with_notices(fetch)).await.unwrap_or(Err(Error::TimedOut));
    if matches!(fetched, Err(Error::TimedOut)) {
        client.reset_connection();
    }
    fetched
}
