//! What a handler can do: ask the node, wait, and move heavy work off the connection's thread.
//!
//! A handler is an `async fn` from a Kafka request to its response. No runtime is involved: the connection
//! polls it, and it can wait only for what [`Call`] returns. It is dropped when the connection closes.

use std::any::Any;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use interface::api::kafka::{Exchange, Listener, admin};
use interface::arrival::Arrival;
use interface::budget::{Account, Charge};
use interface::payload::Routes;
use interface::{Reply, Request};
use types::acl::{Operation, Operations, Resource};
use types::collections::SortedMap;
use types::settings::TopicCompression;
use types::{Instant, TopicId, TopicName};
use wire::Reason;

use super::mailbox::{Answer, ComputeJob, Effect, Mailbox};

/// Beyond this many topics, a connection asks again for some.
const PERMITTED_TOPICS_MAX: usize = 512;
/// A connection may always have a response of this size.
pub(super) const UNCHARGED_RESPONSE_BYTES_MAX: usize = 128 * 1024;
/// How often and how long a handler looks for response memory. Slow readers lose theirs well within that.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(5);
const MEMORY_TIMEOUT: Duration = Duration::from_secs(15);

/// A longer debt is waited out in several pauses, so that a client notices when a mistaken quota is corrected.
pub(super) const THROTTLE_MAX: Duration = Duration::from_secs(60);

/// What the handlers of one connection remember between requests.
#[derive(Default)]
pub(super) struct State {
    /// The topics for which the node has confirmed the produce permission since it last denied a request.
    pub(super) permitted_topics: SortedMap<TopicName, Routes>,
    /// The names that the node has given for topic ids.
    pub(super) topic_names: SortedMap<TopicId, super::topic_ids::Answer>,
    pub(super) fetches: super::fetch::Fetches,
    pub(super) resets: super::fetch::Resets,
    pub(super) share_sessions: super::share_fetch::Sessions,
    pub(super) unacknowledged: super::produce::Unacknowledged,
    pub(super) redirects: super::redirects::Redirects,
    pub(super) zones: super::zones::Zones,
    /// Whether ApiVersions has named librdkafka, or a client that is built on it.
    pub(super) is_librdkafka: bool,
    pub(super) is_sarama: bool,
    /// Whether it has named a client that commits -1 for an unknown leader epoch.
    pub(super) commits_true_epochs: bool,
    /// Whether the client has closed or reset the connection.
    pub(super) has_client_closed: bool,
    has_reported_refusal: bool,
}

/// One Kafka request, as its handler sees it.
pub(super) struct Call {
    pub(super) version: i16,
    /// The end of the pause that quotas had imposed when the request started.
    pub(super) throttled_until: Instant,
    /// See [`Session::may_overdraw`](interface::Session::may_overdraw).
    pub(super) may_overdraw: bool,
    /// The request had been read from the socket by then.
    pub(super) received_at: Instant,
    /// As of the start of the request.
    pub(super) arrival: Arrival,
    /// Whether the request has had to wait for a quota or for memory, and its client has closed.
    pub(super) is_abandoned: bool,
    /// Whether the request was too large, so that some of its batches have lost their records.
    pub(super) is_trimmed: bool,
    /// Whether the next request had begun to arrive when this one started.
    pub(super) has_successor: bool,
    /// See [`Host::has_share_groups`](super::Host::has_share_groups). Only for the list of features.
    pub(super) has_share_groups: bool,
    /// From the request header. Empty if that has none.
    pub(super) client_id: Bytes,
    /// The client's IP address, as text.
    pub(super) client_host: Arc<str>,
    /// Empty before the login.
    pub(super) user: Arc<str>,
    pub(super) listener: Listener,
    /// When the connection was opened.
    pub(super) connected_at: Instant,
    pub(super) settings: crate::Settings,
    pub(super) mailbox: Mailbox,
    pub(super) response_memory: Option<Account>,
}

impl Call {
    /// Sends `request` now, and not when the result is first polled, so requests reach the node in the order of
    /// these calls. Dropping the result discards the reply, but does not cancel the request.
    pub(super) fn send<R: Exchange>(
        &self,
        request: R,
    ) -> impl Future<Output = Result<R::Reply, Reason>> + Send + Unpin + use<R> {
        self.mailbox.ask(
            |number| Effect::Send(number, request.into()),
            |answer| match answer {
                Answer::Reply(Reply::Failed(reason)) => Err(reason),
                Answer::Reply(reply) => R::reply(reply).ok_or(Reason::InternalError),
                Answer::Computed(_) | Answer::Elapsed => Err(Reason::InternalError),
            },
        )
    }

    /// Fails with `PermissionDenied` if up-to-date rules refuse. Any other error is transient.
    pub(super) async fn authorize(&self, operation: Operation, resource: Resource<'_>) -> Result<(), Reason> {
        self.send(admin::Request::Authorize(operation, admin::OwnedResource::new(resource))).await.map(drop)
    }

    /// What the session may do. Asking is no attempt, so nothing is audited or counted as denied.
    pub(super) async fn operations(&self, resource: Resource<'_>) -> Option<Operations> {
        let reply = self.send(admin::Request::Operations(admin::OwnedResource::new(resource))).await;
        if let Ok(admin::Reply::Operations(operations)) = reply { Some(operations) } else { None }
    }

    /// Has the driver run `work`, which handles about `bytes` of uncompressed data.
    pub(super) async fn compute<T: Any + Send>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let job = |number| Effect::Run(ComputeJob { number, bytes, work: Box::new(|| Box::new(work())) });
        let output = |answer| if let Answer::Computed(it) = answer { it.downcast::<T>().ok() } else { None };
        *self.mailbox.ask(job, output).await.expect("a job is answered with its own output")
    }

    pub(super) fn now(&self) -> Instant {
        self.mailbox.lock().now
    }

    pub(super) fn sleep_until(&self, at: Instant) -> impl Future<Output = ()> + Send + Unpin + use<> {
        self.mailbox.alarm(at)
    }

    /// `access` must not use this `Call`.
    pub(super) fn state<T>(&self, access: impl FnOnce(&mut State) -> T) -> T {
        access(&mut self.mailbox.lock().state)
    }

    /// Fails with `PermissionDenied` if validating records for `topic` would be wasted. This only saves work: the
    /// node authorizes every produce. Any other error is transient.
    ///
    /// Returns how the topic compresses its batches. The node withdraws its routes when that changes.
    pub(super) async fn may_produce(&self, topic: &TopicName) -> Result<TopicCompression, Reason> {
        if let Some(known) = self.state(|state| state.permitted_topics.get(topic)?.compression()) {
            return Ok(known);
        }
        let name = Bytes::copy_from_slice(topic.as_str().as_bytes());
        let Reply::Routes(routes) =
            self.send(Request::CheckProduce { topic: Some(name), is_kafka: true }).await?
        else {
            // The topic takes no records, and the produce itself will learn why.
            return Ok(TopicCompression::Producer);
        };
        let compression = routes.compression().unwrap_or_default();
        self.state(|state| {
            if state.permitted_topics.len() == PERMITTED_TOPICS_MAX {
                state.permitted_topics.pop_first();
            }
            state.permitted_topics.insert(topic.clone(), routes);
        });
        Ok(compression)
    }

    /// Lets the next request with the same key start once this handler waits. By then it must have sent all its
    /// changes, so that later ones cannot overtake them.
    pub(super) fn allow_overlap(&self) {
        self.mailbox.push(Effect::AllowOverlap);
    }

    /// Waits until all earlier requests have their responses. Await it directly, because it wakes no combinator.
    pub(super) async fn await_turn(&self) {
        let has_turn = || self.mailbox.lock().is_polling_first();
        std::future::poll_fn(|_| if has_turn() { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Waits for the memory to build a response of about `bytes`. Fails with `Overloaded` if that takes long.
    pub(super) async fn reserve(&self, bytes: usize) -> Result<(), Reason> {
        let memory = self.await_memory(bytes).await?;
        self.hold(memory);
        Ok(())
    }

    /// Like [`reserve`](Self::reserve), but the caller keeps the memory.
    pub(super) async fn await_memory(&self, bytes: usize) -> Result<Charge, Reason> {
        let account = self.response_memory.as_ref();
        let deadline = self.now().plus(MEMORY_TIMEOUT);
        while self.now() < deadline {
            if let Some(memory) = charge_response(account, bytes) {
                return Ok(memory);
            }
            let _waiting = account.map(Account::wait);
            self.sleep_until(self.now().plus(MEMORY_CHECK_INTERVAL)).await;
        }
        Err(Reason::Overloaded)
    }

    /// Keeps reply memory until the response has been written.
    pub(super) fn hold(&self, memory: Charge) {
        self.mailbox.push(Effect::Hold(memory));
    }

    /// Holds the connection's next request for `delay` after this response.
    pub(super) fn throttle(&self, delay: Duration) {
        self.mailbox.push(Effect::Throttle(delay));
    }

    /// Counts a batch's uncompressed size against the produce quota.
    pub(super) fn count_validated(&self, bytes: usize) {
        self.mailbox.push(Effect::Validated { bytes });
    }

    /// Counts acknowledged records in the metrics.
    pub(super) fn count_produced(&self, topic: &TopicName, records: u32, bytes: u64) {
        self.mailbox.push(Effect::Produced { topic: topic.clone(), records, bytes });
    }

    /// Reports that a partition which the client reads has split.
    pub(super) fn report_split(&self, topic: &TopicName, partition: u32) {
        self.mailbox.push(Effect::Split {
            topic: topic.clone(),
            partition,
            client_id: self.client_id.clone(),
        });
    }

    /// Reports the connection's first heartbeat that got a fatal error. Not every client shows the message.
    pub(super) fn report_refused_member(&self, group: &[u8], cause: &'static str) {
        if !self.state(|state| std::mem::replace(&mut state.has_reported_refusal, true)) {
            self.mailbox.push(Effect::MemberRefused { group: Bytes::copy_from_slice(group), cause });
        }
    }

    /// Counts delivered records in the metrics.
    pub(super) fn count_consumed(&self, topic: &TopicName, records: u32, bytes: u64) {
        self.mailbox.push(Effect::Consumed { topic: topic.clone(), records, bytes });
    }
}

/// `None` if the user has no room. An oversized response takes the user's whole share, but not that of others.
pub(super) fn charge_response(account: Option<&Account>, bytes: usize) -> Option<Charge> {
    let account = account.filter(|_| bytes > UNCHARGED_RESPONSE_BYTES_MAX);
    account.map_or(Some(Charge::default()), |it| it.try_take(bytes.min(it.capacity() / 2)))
}
