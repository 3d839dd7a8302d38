//! Server-sent event responses: a bounded number, each of which ends at shutdown.

use std::convert::Infallible;
use std::pin::pin;

use axum::http::StatusCode;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::{Stream, StreamExt, stream};
use tokio::sync::mpsc;

use super::error::ApiError;
use super::{Shared, stopped};

impl Shared {
    /// Streams `events` at the client's pace. Fails with 429 if too many streams are open.
    pub(super) fn event_stream(
        &self,
        user: &str,
        events: impl Stream<Item = Event> + Send + 'static,
    ) -> Result<Response, ApiError> {
        let slot = self.budgets.of_user(user).event_streams.try_take_slot().ok_or_else(|| {
            let message = "This user's share of the node's event streams is in use. Close one first.";
            ApiError::new(StatusCode::TOO_MANY_REQUESTS, "request", "too_many_streams", message)
        })?;
        let (sender, mut receiver) = mpsc::channel(1);
        let draining = stopped(self.draining.clone());
        // A task of its own keeps the work off the probe thread, and sees shutdown even if the client stalls.
        tokio::spawn(server::panics::isolated(async move {
            let _slot = slot;
            let forward = async {
                let mut events = pin!(events);
                while let Ok(capacity) = sender.reserve().await {
                    let Some(event) = events.next().await else { break };
                    capacity.send(Ok::<_, Infallible>(event));
                }
            };
            tokio::select! {
                () = forward => {}
                () = sender.closed() => {}
                () = draining => {}
            }
        }));
        let body = Sse::new(stream::poll_fn(move |context| receiver.poll_recv(context)));
        // Without this header, nginx holds events back until its buffer is full.
        Ok(([("x-accel-buffering", "no")], body.keep_alive(KeepAlive::default())).into_response())
    }
}
