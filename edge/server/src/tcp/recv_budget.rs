//! Makes a connection's requests pay for their memory, and wait for their quotas.
//!
//! Each connection may receive and run one request of up to [`RECEIVE_UNRESERVED_BYTES`] at any time.
//! Anything more comes out of its user's share of the request pool, until the reply.
//!
//! Invariants:
//! - A reservation covers a whole frame, so partially received frames cannot deadlock.
//! - A length prefix alone never queues for memory: the frame's first part must have arrived.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use broker::Request;
use broker::budget::{Account, Charge};
use futures_util::FutureExt;
use tokio::time::Instant;
use types::limits::{self, RECEIVE_UNRESERVED_BYTES};

use crate::budget::{ClientQuotas, Stopwatch, UserBudget};
use crate::metrics::Activity;

/// How long a frame may take to arrive while other connections wait for its memory.
const RECEIVE_TIMEOUT: Duration = Duration::from_millis(limits::RECEIVE_TIMEOUT_MS);
/// The part of `RECEIVE_TIMEOUT` granted up front. The rest is granted in proportion to the bytes received.
const RECEIVE_GRACE: Duration = Duration::from_millis(limits::RECEIVE_TIMEOUT_MS / 6);
const CONTENTION_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A denied request counts as at least this large, because each one costs a round trip to the core.
const DENIAL_BYTES_MIN: usize = 32 * 1024;
/// Denied bytes are waited out in portions of at least this size, so an occasional denial is not delayed.
const DENIED_PORTION_BYTES: usize = 256 * 1024;

/// One connection's use of its user's budget.
pub(super) struct RecvBudget {
    pub(super) user: Arc<UserBudget>,
    pub(super) quotas: ClientQuotas,
    pub(super) stopwatch: Arc<Stopwatch>,
    pub(super) activity: Activity,
    /// Whether the next request has been checked against the quota on time.
    is_time_charged: bool,
    /// The memory for the frame being read, and when its time began.
    frame: Option<(Charge, Instant)>,
    /// Denied requests that the connection has not waited out yet.
    denied_bytes: usize,
    /// Set once the next request has finished waiting, with the memory that it waited for.
    admitted: Option<Charge>,
    pending: Option<Pin<Box<dyn Future<Output = Granted> + Send>>>,
}

enum Granted {
    Frame(Charge),
    Start(Charge),
    Time,
}

/// A frame arrives too slowly while others wait for its memory.
pub(super) struct SlowSender;

impl RecvBudget {
    pub(super) fn new(user: Arc<UserBudget>, stopwatch: Arc<Stopwatch>, activity: Activity) -> Self {
        Self {
            quotas: user.quotas(),
            user,
            stopwatch,
            activity,
            is_time_charged: false,
            frame: None,
            denied_bytes: 0,
            admitted: None,
            pending: None,
        }
    }

    /// Whether the connection is waiting for memory or for the quota.
    pub(super) fn is_waiting(&self) -> bool {
        self.pending.is_some()
    }

    /// The user's bytes per second, if the connection waits while the user is ahead of them.
    pub(super) fn awaited_quota(&mut self) -> Option<u64> {
        if self.is_waiting() { self.quotas.exceeded_produce_rate() } else { None }
    }

    pub(super) fn has_reservation(&self) -> bool {
        self.frame.is_some()
    }

    /// Whether more of a frame may be read. If not, [`changed`](Self::changed) resolves when it may.
    pub(super) fn may_receive(&mut self, received: usize, missing: usize) -> bool {
        let bytes = received + missing;
        if missing == 0 || bytes <= RECEIVE_UNRESERVED_BYTES || self.frame.is_some() {
            return true;
        }
        if received < RECEIVE_UNRESERVED_BYTES {
            // Reserving early saves a copy, so do it while that cannot keep anybody waiting.
            let share = self.user.requests(bytes);
            if share.account.held() + bytes <= share.account.room() / 4 {
                self.frame = share.try_take(bytes).map(|charge| (charge, Instant::now()));
            }
            return true;
        }
        if self.pending.is_none() {
            let user = self.user.clone();
            self.begin_wait(async move { Granted::Frame(user.requests(bytes).take(bytes).await) });
        }
        self.frame.is_some()
    }

    /// Hands over the memory of the frame that is now complete.
    pub(super) fn finish_frame(&mut self) -> Charge {
        self.frame.take().map(|(charge, _)| charge).unwrap_or_default()
    }

    pub(super) fn on_denied(&mut self, bytes: usize) {
        self.denied_bytes += bytes.max(DENIAL_BYTES_MIN);
    }

    /// The denied bytes to wait out now, if any.
    pub(super) fn take_denied(&mut self) -> Option<usize> {
        (self.denied_bytes >= DENIED_PORTION_BYTES).then(|| std::mem::take(&mut self.denied_bytes))
    }

    /// See [`connection::Host::may_start`]. After `false`, wait for a reply or [`changed`](Self::changed).
    pub(super) fn may_start(
        &mut self,
        request: &Request,
        bytes: usize,
        memory: &mut Charge,
        is_alone: bool,
    ) -> bool {
        if self.pending.is_none() && !self.is_time_charged {
            self.is_time_charged = true;
            let pause = self.charge_time();
            if !pause.is_zero() {
                self.activity.on_throttled(pause);
                self.begin_wait(tokio::time::sleep(pause).map(|()| Granted::Time));
            }
        }
        let may_start = self.may_afford(request, bytes, memory, is_alone);
        if may_start {
            self.is_time_charged = false;
        }
        may_start
    }

    /// Gives up the wait of a request that will not start. What it was granted does not pass to the next one.
    pub(super) fn cancel_start(&mut self) {
        self.pending = None;
        self.admitted = None;
        self.is_time_charged = false;
    }

    pub(super) fn charge_time(&mut self) -> Duration {
        self.quotas.charge_time(&self.stopwatch)
    }

    fn may_afford(&mut self, request: &Request, bytes: usize, memory: &mut Charge, is_alone: bool) -> bool {
        // These costs also give each user a share of the core's limits on the number of such requests.
        let cost = match request {
            Request::Produce(_) => self.produce_cost(bytes),
            // They read the log, but outside the reply pool.
            Request::Wire(
                wire::Request::SeekTime { .. }
                | wire::Request::SeekRecord { .. }
                | wire::Request::ListPartitions { .. }
                | wire::Request::GroupLag { .. }
                | wire::Request::GroupProgress { .. }
                | wire::Request::NextRecords { .. }
                | wire::Request::SkipRecord { .. }
                | wire::Request::Redeliver(_)
                | wire::Request::DescribeGroup { .. },
            ) => self.user.node.request_bytes / limits::LAG_QUERIES_MAX,
            _ => return self.pending.is_none(),
        };
        self.may_occupy(cost, bytes, memory, is_alone)
    }

    pub(super) fn produce_cost(&self, bytes: usize) -> usize {
        bytes.max(self.user.node.request_bytes / limits::PRODUCES_IN_FLIGHT_MAX)
    }

    /// Like [`may_start`](Self::may_start), for `cost` bytes of memory and `bytes` of the produce quota.
    pub(super) fn may_occupy(
        &mut self,
        cost: usize,
        bytes: usize,
        memory: &mut Charge,
        is_alone: bool,
    ) -> bool {
        if self.pending.is_none() && self.admitted.is_none() {
            let share = self.user.requests(cost);
            if memory.account().is_some() {
                memory.resize(cost.max(memory.amount()));
            } else if is_alone && cost <= RECEIVE_UNRESERVED_BYTES {
                *memory = share.account.take(cost);
            } else if let Some(charge) = share.try_take(cost) {
                *memory = charge;
            } else if !is_alone {
                return false;
            }
            let is_paid = memory.account().is_some();
            let quotas = (bytes > 0 && self.quotas.limits_produces()).then(|| self.quotas.clone());
            if is_paid && quotas.is_none() {
                return true;
            }
            let user = self.user.clone();
            let activity = self.activity.clone();
            self.begin_wait(async move {
                if let Some(quotas) = quotas {
                    quotas.throttle_produce(bytes, &activity).await;
                }
                Granted::Start(if is_paid { Charge::default() } else { user.requests(cost).take(cost).await })
            });
        }
        let Some(charge) = self.admitted.take() else { return false };
        if memory.account().is_none() {
            *memory = charge;
        }
        true
    }

    fn begin_wait(&mut self, wait: impl Future<Output = Granted> + Send + 'static) {
        let mut wait = wait.boxed();
        match wait.as_mut().now_or_never() {
            Some(granted) => self.on_granted(granted),
            None => self.pending = Some(wait),
        }
    }

    fn on_granted(&mut self, granted: Granted) {
        self.pending = None;
        match granted {
            Granted::Frame(charge) => self.frame = Some((charge, Instant::now())),
            Granted::Start(charge) => self.admitted = Some(charge),
            Granted::Time => {}
        }
    }

    /// Restarts the time of the current frame, after the broker itself has paused reading.
    pub(super) fn restart_clock(&mut self) {
        if let Some((_, since)) = &mut self.frame {
            *since = Instant::now();
        }
    }

    /// Resolves when a wait ends, or when the current frame is overdue. `received` is `None` while the socket
    /// is not being read. Cancel safe.
    pub(super) async fn changed(&mut self, received: Option<usize>) -> Result<(), SlowSender> {
        if let Some(pending) = &mut self.pending {
            let granted = pending.await;
            self.on_granted(granted);
            return Ok(());
        }
        let Some(((charge, since), received)) = self.frame.as_ref().zip(received) else {
            return std::future::pending().await;
        };
        let progress = received as f64 / charge.amount() as f64;
        let deadline =
            *since + RECEIVE_GRACE + RECEIVE_TIMEOUT.saturating_sub(RECEIVE_GRACE).mul_f64(progress);
        tokio::time::sleep_until(deadline).await;
        while !charge.account().is_some_and(Account::is_contended) {
            tokio::time::sleep(CONTENTION_CHECK_INTERVAL).await;
        }
        Err(SlowSender)
    }
}
