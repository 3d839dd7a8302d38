//! Takes one frame at a time from the read buffer, and starts it once order, quotas and memory allow.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use interface::budget::Charge;
use kafka::{ApiKey, Decoded, ErrorCode, Request, Trimmer};
use types::{Instant, limits};
use wire::Reason;
use wire::frame::{self, PREFIX_BYTES, TooLarge};

use super::{Close, Connection, NODE_REQUESTS_MAX, Sasl, Step};
use crate::in_flight::{IN_FLIGHT_BYTES_MAX, IN_FLIGHT_MAX};
use crate::kafka::Host;
use crate::kafka::call::THROTTLE_MAX;
use crate::serving::KEPT_BUFFER_BYTES_MAX;

/// Up to this decoded size, a request that runs alone pays for its memory only if it is a Produce. A parked one
/// must not keep the user's producers, or the rest of its group, waiting.
const UNCHARGED_BYTES_MAX: usize = 256 * 1024;
/// The length, the key and the version, which decide how large a frame may be.
const FRAME_START_BYTES: usize = PREFIX_BYTES + 4;
/// How a TLS handshake record begins.
const TLS_PREFIX: [u8; 2] = [0x16, 0x03];

/// A complete frame, without its length.
pub(super) struct Frame {
    pub(super) body: Bytes,
    pub(super) memory: Charge,
    pub(super) received_at: Instant,
    /// Whether it is what a [`Trimmer`] has left.
    pub(super) is_trimmed: bool,
    /// Whether the next frame is the rest of the same request.
    pub(super) is_cut: bool,
    is_within_rate: bool,
    /// The decoded size, if the frame waits for that much memory. Meanwhile it is not kept decoded.
    wanted_bytes: Option<usize>,
}

impl<H: Host> Connection<H> {
    pub(super) fn start_next(&mut self) -> Result<Step, Close> {
        if self.times_out_at().is_some_and(|at| at <= self.now) {
            return match (&self.login, &self.sasl) {
                (Some(_), _) => Err(Close::Idle),
                // Clients open connections long before they have a request for them.
                (None, Sasl::Unused) if self.last_response_at.is_some() => Ok(self.log_in_implicitly()),
                (None, _) => Err(Close::LoginFailed(Reason::Timeout)),
            };
        }
        if self.next.is_none() {
            if self.login.is_none()
                && let Some(step) = self.screen_before_login()?
            {
                return Ok(step);
            }
            self.next = self.take_frame()?;
        }
        let Some(mut frame) = self.next.take() else { return self.await_input() };
        if let Sasl::Exchanging { mechanism, is_framed: false } = self.sasl {
            return Ok(self.on_sasl_message(mechanism, None, frame.body));
        }
        let is_produce = has_key(&frame.body, ApiKey::Produce);
        if !self.may_decode(&mut frame, is_produce) {
            self.next = Some(frame);
            return Ok(Step::Blocked);
        }
        let decoded = match kafka::decode(frame.body.clone()) {
            Ok(decoded) => decoded,
            Err(error) => {
                self.out.push_shared(error.response().ok_or_else(|| Close::BadRequest(error.to_string()))?);
                self.host.on_response(ApiKey::ApiVersions, Duration::ZERO, &[ErrorCode::UnsupportedVersion]);
                return Ok(Step::Progress);
            }
        };
        let bytes = frame.body.len() + decoded.heap_bytes;
        if !is_produce && self.tasks.is_empty() && bytes <= UNCHARGED_BYTES_MAX {
            frame.memory = Charge::default();
        } else if frame.wanted_bytes.is_none()
            && !self.host.may_start(bytes, &mut frame.memory, self.is_alone())
        {
            self.arrivals.on_delayed(self.now);
            self.next = Some(Frame { wanted_bytes: Some(bytes), ..frame });
            return Ok(Step::Blocked);
        }
        self.start(frame, decoded)
    }

    fn await_input(&self) -> Result<Step, Close> {
        if self.is_eof && self.tasks.is_empty() { Err(Close::Finished) } else { Ok(Step::Blocked) }
    }

    /// Looks at the next frame's key before its size, because the first request of a client that needs no SASL
    /// may be a large Produce.
    fn screen_before_login(&mut self) -> Result<Option<Step>, Close> {
        if !matches!(self.sasl, Sasl::Unused) {
            return Ok(None);
        } else if self.buffer.starts_with(&TLS_PREFIX) {
            return Err(Close::UnexpectedTls);
        }
        let Some(key) = self.buffer.get(PREFIX_BYTES..PREFIX_BYTES + 2) else {
            return self.await_input().map(Some);
        };
        let open = [ApiKey::ApiVersions, ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];
        let needs_login = kafka::APIS.iter().any(|api| has_key(key, api.key) && !open.contains(&api.key));
        Ok(needs_login.then(|| self.log_in_implicitly()))
    }

    fn take_frame(&mut self) -> Result<Option<Frame>, Close> {
        let mut limit = self.settings.node.frame_bytes_max;
        if self.login.is_none() || matches!(self.sasl, Sasl::Exchanging { .. }) {
            limit = limit.min(limits::FRAME_BYTES_UNAUTHENTICATED_MAX);
        } else if self.buffer.len() < FRAME_START_BYTES {
            limit = limits::FRAME_BYTES_MAX;
        } else if has_key(&self.buffer[PREFIX_BYTES..], ApiKey::Produce) {
            limit = self.settings.node.batch_frame_bytes_max();
            if !self.trim_produce(limit)? {
                return Ok(None);
            }
        }
        let buffered = self.buffer.len();
        let body = frame::take(&mut self.buffer, limit);
        let Some(body) = body.map_err(|TooLarge { length, limit }| Close::TooLarge { length, limit })? else {
            return Ok(None);
        };
        self.arrivals.on_frame(buffered, self.buffer.len());
        if matches!(self.sasl, Sasl::Exchanging { is_framed: true, .. })
            && !has_key(&body, ApiKey::SaslAuthenticate)
        {
            return Err(self.refuse_interruption(body));
        }
        if body.len() > KEPT_BUFFER_BYTES_MAX {
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        let memory = self.host.finish_frame();
        let received_at = self.last_read_at;
        let trimmer = self.trimmer.take();
        let is_trimmed = trimmer.is_some();
        let is_cut = trimmer.is_some_and(|trimmer| trimmer.is_cut());
        Ok(Some(Frame {
            body,
            memory,
            received_at,
            is_trimmed,
            is_cut,
            is_within_rate: false,
            wanted_bytes: None,
        }))
    }

    /// Returns `false` while a Produce of more than `limit` is still arriving.
    fn trim_produce(&mut self, limit: usize) -> Result<bool, Close> {
        if self.trimmer.is_none() {
            self.trimmer = Trimmer::start(&mut self.buffer, limit, self.settings.node.batch_bytes_max);
        }
        let Some(trimmer) = &mut self.trimmer else { return Ok(true) };
        let result = trimmer.advance(&mut self.buffer);
        let discarded = result.map_err(|_| {
            Close::BadRequest(format!(
                "a Produce of over {limit} bytes is malformed, or has too many partitions"
            ))
        })?;
        if let Some(bytes @ 1..) = discarded {
            self.host.on_denied(bytes);
        }
        Ok(discarded.is_some())
    }

    fn may_decode(&mut self, frame: &mut Frame, is_produce: bool) -> bool {
        let requests = self.tasks.len().max(self.sent.len());
        // The requests in flight may be waiting for the node that waits for this flush. Memory still limits them.
        let has_room = if self.is_flushing() {
            requests < NODE_REQUESTS_MAX
        } else {
            requests < IN_FLIGHT_MAX && self.task_bytes < IN_FLIGHT_BYTES_MAX
        };
        let may_follow = |key| match key {
            ApiKey::Produce | ApiKey::Metadata => is_produce || has_key(&frame.body, ApiKey::Metadata),
            _ => has_key(&frame.body, key),
        };
        let blocker = self.tasks.back().filter(|last| !(may_follow(last.header.key) && last.allows_overlap));
        self.arrivals.set_blocked(blocker.is_some_and(|task| !task.may_park()), self.now);
        let has_turn = blocker.is_none() && (has_room || self.is_alone());
        if !has_turn || !self.backlog.is_empty() {
            return false;
        }
        self.adopt_client_id(&frame.body);
        // Otherwise a client could escape its quota by reconnecting.
        if is_produce && !self.knows_debt && self.now >= self.throttled_until {
            self.knows_debt = true;
            self.charge_quota(0);
        }
        if self.now < self.throttled_until {
            return false;
        }
        if let Some(login) = self.login.as_ref().filter(|_| is_produce && !frame.is_within_rate) {
            if let Err(delay) = self.host.admit_produce(&login.session.user) {
                self.throttle(delay.max(Duration::from_millis(1)));
                return false;
            }
            frame.is_within_rate = true;
        }
        let Some(bytes) = frame.wanted_bytes else { return true };
        self.arrivals.on_delayed(self.now);
        self.host.may_start(bytes, &mut frame.memory, self.is_alone())
    }

    fn start(&mut self, frame: Frame, Decoded { header, request, .. }: Decoded) -> Result<Step, Close> {
        let expires_at = self.login.as_ref().and_then(|login| login.expires_at);
        if let Request::ApiVersions(greeting) = &request {
            let software = greeting.client_software_name.as_str();
            self.host.on_greeting(
                header.client_id.as_bytes(),
                software,
                greeting.client_software_version.as_str(),
            );
        }
        match request {
            Request::SaslHandshake(request) => self.on_sasl_handshake(&header, &request.mechanism)?,
            Request::SaslAuthenticate(request) => {
                return self.on_sasl_authenticate(header, request.auth_bytes);
            }
            // An idle connection outlives its token, because clients log in again only when they need it.
            _ if expires_at.is_some_and(|at| at <= self.now) => return Err(Close::Expired),
            request => self.start_task(frame, header, request),
        }
        Ok(Step::Progress)
    }

    /// Each request names its client id, and the quotas need it before the request is decoded.
    fn adopt_client_id(&mut self, body: &[u8]) {
        let Some(login) = &mut self.login else { return };
        let id = types::quota::client_id(client_id_in(body).unwrap_or_default());
        if *login.session.client_id != *id {
            login.session.client_id = id.into();
            self.knows_debt = false;
        }
        self.host.set_client_id(&login.session.client_id);
    }

    pub(super) fn charge_quota(&mut self, bytes: usize) {
        let delay = self.host.charge_quota(bytes);
        self.throttle(delay);
    }

    pub(super) fn throttle(&mut self, delay: Duration) {
        self.throttled_until = self.throttled_until.max(self.now.plus(delay.min(THROTTLE_MAX)));
        if delay > THROTTLE_MAX {
            self.knows_debt = false;
        }
        if !delay.is_zero() {
            self.arrivals.on_delayed(self.throttled_until);
            self.host.on_throttled(delay.min(THROTTLE_MAX));
            self.mailbox.lock().state.redirects.on_throttle(self.throttled_until);
        }
    }
}

pub(super) fn has_key(body: &[u8], key: ApiKey) -> bool {
    body.starts_with(&(key as i16).to_be_bytes())
}

/// It follows the key, the version and the correlation id in every version of the header.
fn client_id_in(body: &[u8]) -> Option<&[u8]> {
    let (length, rest) = body.get(8..)?.split_first_chunk()?;
    rest.get(..usize::try_from(i16::from_be_bytes(*length)).ok()?)
}
