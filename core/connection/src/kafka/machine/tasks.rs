//! Runs the handlers of the requests in progress, and writes their responses in order.

use std::task::Poll;

use bytes::{Buf, Bytes};
use interface::budget::Charge;
use interface::{Event, Reply, RequestId};
use kafka::{ApiKey, Header, Request};
use types::Instant;
use wire::Reason;

use super::denials::{TARGETS_MAX, is_administrative, is_denial};
use super::requests::Frame;
use super::{Close, Connection, NODE_REQUESTS_MAX};
use crate::ClientEvent;
use crate::kafka::call::charge_response;
use crate::kafka::dispatch::{self, Body, Handler};
use crate::kafka::mailbox::{Answer, Effect, JobResult};
use crate::kafka::{Call, Host, produce};

/// A request that has started, and whose response has not been written.
pub(super) struct Task {
    pub(super) header: Header,
    received_at: Instant,
    frame_bytes: usize,
    progress: Progress,
    pub(super) allows_overlap: bool,
    /// Set for a Produce with `acks=0`.
    is_silent: bool,
    /// See [`Frame::is_cut`].
    is_cut: bool,
    was_denied: bool,
    is_administrative: bool,
    /// What the node denied of an administrative request.
    denied_targets: Vec<String>,
    /// What its batches have not used of the frame's size, which the quota counted at the start.
    prepaid_bytes: usize,
    request_memory: Charge,
    reply_memory: Charge,
}

enum Progress {
    Running(Handler),
    Done(Body),
}

/// A node request without a reply. It can outlive its task.
pub(super) struct Sent<C> {
    task: u64,
    key: ApiKey,
    change: Option<C>,
    /// Set for a part of an administrative request.
    target: Option<String>,
    /// That of a Produce which has timed out, and whose batches the node still has.
    _memory: Charge,
}

impl Task {
    /// Whether it may wait for other clients, and is safe to abandon.
    pub(super) fn may_park(&self) -> bool {
        matches!(self.header.key, ApiKey::Fetch | ApiKey::ShareFetch | ApiKey::JoinGroup | ApiKey::SyncGroup)
    }
}

impl<H: Host> Connection<H> {
    pub(super) fn start_task(&mut self, frame: Frame, mut header: Header, request: Request) {
        // The pause that this request causes is not one that it has waited for.
        let is_abandoned = self.arrivals.is_abandoned();
        let mut paid_bytes = frame.body.len();
        if let Request::Produce(produce) = &request {
            // The client's retry pays for them.
            if is_abandoned {
                paid_bytes = paid_bytes.saturating_sub(produce::droppable_bytes(produce));
            }
            self.charge_quota(paid_bytes);
        }
        let pause = self.host.charge_time();
        self.throttle(pause);
        let call = Call {
            throttled_until: self.throttled_until,
            may_overdraw: may_overdraw(&header),
            version: header.version,
            received_at: frame.received_at,
            arrival: self.arrivals.arrival(),
            is_abandoned,
            is_trimmed: frame.is_trimmed,
            has_successor: !self.buffer.is_empty(),
            has_share_groups: self.host.has_share_groups(),
            // A slice would keep the whole frame in memory.
            client_id: Bytes::copy_from_slice(std::mem::take(&mut header.client_id).as_bytes()),
            client_host: self.client_host.clone(),
            user: self.login.as_ref().map(|login| login.session.user.clone()).unwrap_or_default(),
            listener: self.settings.listener,
            connected_at: self.opened_at,
            settings: self.settings.node,
            mailbox: self.mailbox.clone(),
            response_memory: self.host.response_memory(),
        };
        // It runs once it is the first, so that its answer is fresh. Later produces need not wait for that.
        let is_deferred = header.key == ApiKey::Metadata && !self.tasks.is_empty();
        self.task_bytes += frame.body.len();
        self.tasks.push_back(Task {
            header,
            received_at: frame.received_at,
            frame_bytes: frame.body.len(),
            is_administrative: is_administrative(&request),
            is_silent: matches!(&request, Request::Produce(produce) if produce.acks == 0),
            is_cut: frame.is_cut,
            progress: Progress::Running(dispatch::start(call, request)),
            allows_overlap: is_deferred,
            was_denied: false,
            denied_targets: Vec::new(),
            prepaid_bytes: paid_bytes,
            request_memory: frame.memory,
            reply_memory: Charge::default(),
        });
        if !is_deferred {
            self.poll_task(self.first_task + self.tasks.len() as u64 - 1);
        }
    }

    fn index_of(&self, task: u64) -> Option<usize> {
        usize::try_from(task.checked_sub(self.first_task)?).ok().filter(|index| *index < self.tasks.len())
    }

    pub(super) fn poll_task(&mut self, number: u64) {
        let Some(index) = self.index_of(number) else { return };
        let task = &mut self.tasks[index];
        let Progress::Running(handler) = &mut task.progress else { return };
        let (result, effects) = self.mailbox.poll(number, handler);
        if let Poll::Ready(body) = result {
            (task.progress, task.allows_overlap) = (Progress::Done(body), true);
        }
        effects.into_iter().for_each(|effect| self.perform(index, effect));
        while matches!(self.tasks.front(), Some(Task { progress: Progress::Done(_), .. })) {
            self.finish_first();
        }
    }

    fn perform(&mut self, index: usize, effect: Effect) {
        let task = &mut self.tasks[index];
        match effect {
            Effect::Send(number, request) => {
                let Some(login) = &self.login else {
                    return self
                        .mailbox
                        .lock()
                        .answer(number, Answer::Reply(Err(Reason::AuthRequired).into()));
                };
                let key = task.header.key;
                let change = self.host.describe_request(&request);
                let target = task.is_administrative.then(|| request.needs().target());
                let task_number = self.first_task + index as u64;
                let sent = Sent { task: task_number, key, change, target, _memory: Charge::default() };
                self.sent.insert(number, sent);
                let id = RequestId { connection: login.connection, number };
                let mut session = login.session.clone();
                session.may_overdraw = may_overdraw(&task.header);
                let event = Event::Request { id, session, request };
                if self.sent.len() > NODE_REQUESTS_MAX {
                    self.backlog.push_back(event);
                } else {
                    self.events.push(event);
                }
            }
            Effect::Run(job) => self.jobs.push_back(job),
            Effect::AllowOverlap => task.allows_overlap = true,
            Effect::Hold(memory) => merge(&mut task.reply_memory, memory),
            Effect::Throttle(delay) => self.throttle(delay),
            Effect::Validated { .. } if !self.host.counts_uncompressed() => {}
            Effect::Validated { bytes } if bytes <= task.prepaid_bytes => task.prepaid_bytes -= bytes,
            Effect::Validated { bytes } => {
                let unpaid = bytes - std::mem::take(&mut task.prepaid_bytes);
                self.charge_quota(unpaid);
            }
            Effect::Produced { topic, records, bytes } => self.host.on_produced(&topic, records, bytes),
            Effect::Consumed { topic, records, bytes } => self.host.on_consumed(&topic, records, bytes),
            Effect::MemberRefused { group, cause } => self.host.on_member_refused(&group, cause),
            Effect::Split { topic, partition, client_id } => {
                self.host.on_split(&topic, partition, &client_id)
            }
        }
    }

    fn finish_first(&mut self) {
        let Some(task) = self.tasks.pop_front() else { return };
        let Progress::Done(body) = task.progress else { panic!("the first task is still running") };
        let number = self.first_task;
        let unanswered = self.sent.values_mut().take_while(|sent| sent.task <= number).last();
        if let Some(sent) = unanswered.filter(|sent| sent.task == number && sent.key == ApiKey::Produce) {
            sent._memory = task.request_memory;
        }
        self.first_task += 1;
        self.mailbox.lock().set_first(self.first_task, !self.tasks.is_empty());
        self.task_bytes -= task.frame_bytes;
        if task.was_denied {
            self.host.on_denied(task.frame_bytes);
        }
        // Its early versions have no error code, and are denied by an empty list.
        let is_denied_silently = task.was_denied && task.header.key == ApiKey::DescribeLogDirs;
        if task.is_administrative
            && (is_denied_silently || body.errors().iter().any(is_denial))
            && let Some(login) = &self.login
        {
            self.host.audit_denial(&login.session.user, task.header.key, &task.denied_targets.join("; "));
        }
        merge(&mut self.unsent, task.reply_memory);
        match body {
            Body::Hangup(reason) => return self.abort(Close::Stopped(reason)),
            Body::LateRequest => return self.abort(Close::LateRequest),
            Body::Message(_) | Body::Encoded { .. } => {}
        }
        if !task.is_silent {
            return self.respond(&task.header, body, task.received_at);
        }
        let errors = body.errors();
        self.host.on_response(task.header.key, self.now.since(task.received_at), &errors);
        // Nothing else would make this producer refresh its metadata.
        self.silent_error = self.silent_error.or(errors.first().copied());
        if let Some(error) = self.silent_error.filter(|_| !task.is_cut) {
            self.close(Close::ProduceFailed(error));
        }
    }

    pub(super) fn respond(&mut self, header: &Header, body: Body, received_at: Instant) {
        self.host.on_response(header.key, self.now.since(received_at), &body.errors());
        self.last_response_at = Some(self.now);
        let throttle = self.throttled_until.max(self.now).since(self.now);
        let is_unpaid = matches!(body, Body::Message(_)) && self.unsent.amount() == 0;
        let before = self.out.remaining();
        if body.encode(header, throttle, &mut self.out).is_err() {
            return self.abort(Close::Unencodable(header.key, header.version));
        }
        // Its handler could not foresee its size, and waiting would keep it in memory. The client retries.
        let bytes = if is_unpaid { self.out.remaining() - before } else { 0 };
        if let Some(memory) = charge_response(self.host.response_memory().as_ref(), bytes) {
            merge(&mut self.unsent, memory);
        } else {
            self.out = wire::VectoredBuf::new();
            self.abort(Close::Stopped(Reason::Overloaded));
        }
    }

    /// Closes without the later responses, which the client would take for the missing one.
    fn abort(&mut self, cause: Close) {
        self.first_task += self.tasks.drain(..).count() as u64;
        self.close(cause);
    }

    pub fn on_job_done(&mut self, JobResult(number, output): JobResult) {
        self.mailbox.lock().answer(number, Answer::Computed(output));
    }

    pub fn on_event(&mut self, event: ClientEvent) {
        match event {
            ClientEvent::Reply { number, reply } => self.on_reply(number, reply),
            ClientEvent::SessionRevoked => self.close(Close::Revoked),
            ClientEvent::FlushInput { before } => self.flush_before = Some(before),
            ClientEvent::Redirect => self.mailbox.lock().state.redirects.hurry(),
            // No Kafka request leads to these.
            ClientEvent::SessionRenewed(_)
            | ClientEvent::Push { .. }
            | ClientEvent::StreamEnded { .. }
            | ClientEvent::PasswordHashed { .. } => {}
        }
    }

    /// Whether no request is in flight. The node may still have the batches of a Produce that has timed out.
    pub(super) fn is_alone(&self) -> bool {
        self.tasks.is_empty() && !self.sent.values().any(|sent| sent.key == ApiKey::Produce)
    }

    fn on_reply(&mut self, number: u64, mut reply: Reply) {
        let Some(sent) = self.sent.remove(&number) else { return };
        self.events.extend(self.backlog.pop_front());
        if let Some((change, login)) = sent.change.zip(self.login.as_ref()) {
            self.host.audit(&change, &login.session.user, sent.key, &reply);
        }
        if let Reply::Failed(reason @ (Reason::PermissionDenied | Reason::StalePermissions)) = &mut reply {
            // Clients take a denial as final, but this one may only need to log in again.
            if self.closing == Some(Close::Revoked) {
                *reason = Reason::StalePermissions;
            }
            self.mailbox.lock().state.permitted_topics.clear();
            if let Some((index, target)) = self.index_of(sent.task).zip(sent.target) {
                let targets = &mut self.tasks[index].denied_targets;
                if targets.len() < TARGETS_MAX && !targets.contains(&target) {
                    targets.push(target);
                }
            }
            // Each denial costs a barrier and perhaps an audit entry, and one request can cause thousands.
            if self
                .index_of(sent.task)
                .is_some_and(|it| std::mem::replace(&mut self.tasks[it].was_denied, true))
            {
                self.host.on_denied(0);
            }
        }
        self.mailbox.lock().answer(number, Answer::Reply(reply));
    }
}

/// Whether the request can change partitions, but its client does not know `THROTTLING_QUOTA_EXCEEDED` (KIP-599).
fn may_overdraw(header: &Header) -> bool {
    match header.key {
        ApiKey::CreateTopics => header.version < 6,
        ApiKey::DeleteTopics => header.version < 5,
        ApiKey::CreatePartitions => header.version < 3,
        key => key == ApiKey::Metadata,
    }
}

/// The later account pays for both.
fn merge(total: &mut Charge, mut more: Charge) {
    if more.amount() > 0 {
        more.resize(more.amount() + total.amount());
        *total = more;
    }
}
