//! Takes the requests of clients and the questions of peers to their transactional id, and checks permissions.
//!
//! A `transaction` grant reserves the ids that it matches. Any other id belongs to the first producer that uses it.

use std::ops::Bound;
use std::time::Duration;

use metadata::vnode::Life;
use peer::Message;
use peer::message::transaction::{Answer, IdDigest, Overdue, Part, Question};
use types::collections::SortedSet;
use types::keyspace::KeyHash;
use types::settings::TRANSACTION_TIMEOUT_MS;
use types::{GroupName, Instant, NodeId, TopicName, VnodeId};

use super::{AfterBarrier, NO_REQUEST, Transactions, wake};
use crate::api::event::{CallId, ConnectionId, RequestId};
use crate::api::kafka::transactions::{Change, Error, Op, Producer, Reply, Request, coordinator_topic};
use crate::api::session::{Operation, Resource, Role, Session};
use crate::auth;
use crate::budget::Table;
use crate::context::Context;
use crate::deferred::Freshness;
use crate::kafka::kinds::Kinds;
use crate::kafka_groups::group_name;
use crate::kafka_groups::leadership::{TopicOwner, WAITING_MAX};
use crate::metadata::transaction_row::{Row, State, Step};
use crate::probe::probe;
use crate::runtime::tags::JobTag;

/// How long a request waits for the previous transaction's markers. A client's own retry would come later.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct TransactionWork {
    work: Work,
    deadline: Instant,
    has_fresh_grants: bool,
}

#[derive(Debug)]
enum Work {
    Client(RequestId, Session, GroupName, Op),
    Peer(NodeId, CallId, Box<Question>),
    /// With the number of the transaction.
    Abort(JobTag, Session, GroupName, u64),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Requester {
    Client(RequestId),
    Peer(NodeId, CallId),
    Job(JobTag),
}

#[derive(Debug)]
pub(super) enum Response {
    Client(RequestId, Reply),
    Peer(NodeId, CallId, Answer),
    Job(JobTag, Result<(), Error>),
}

impl Transactions {
    pub(crate) fn on_request(
        &mut self,
        ctx: &mut Context,
        kinds: &mut Kinds,
        (request_id, session): (RequestId, &Session),
        request: Request,
    ) {
        let result = match request {
            Request::Prepare { topic, group, .. } => prepare(ctx, kinds, session, &topic, group.is_none()),
            Request::List { after } => self.list(ctx, session, after),
            Request::Coordinator(id, _) if id.as_bytes().is_empty() || group_name(id.as_bytes()).is_err() => {
                Err(Error::InvalidId)
            }
            Request::Coordinator(_, Op::Init { timeout_ms, .. })
                if timeout_ms == 0
                    || Some(u64::from(timeout_ms)) > ctx.meta.defaults().number(TRANSACTION_TIMEOUT_MS) =>
            {
                Err(Error::InvalidTimeout)
            }
            Request::Coordinator(id, op) => {
                return self.start(ctx, Work::Client(request_id, session.clone(), id, op));
            }
        };
        ctx.reply(request_id, result.unwrap_or_else(Reply::Failed));
    }

    pub(crate) fn on_question(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
        call: CallId,
        question: Box<Question>,
    ) {
        self.start(ctx, Work::Peer(node, call, question));
    }

    /// Completes `tag` with a `Result<(), Error>`, once the decision is stored.
    pub(crate) fn start_abort(
        &mut self,
        ctx: &mut Context,
        tag: JobTag,
        session: Session,
        id: GroupName,
        number: u64,
    ) {
        self.start(ctx, Work::Abort(tag, session, id, number));
    }

    fn abort(
        &mut self,
        ctx: &mut Context,
        session: &Session,
        id: &GroupName,
        number: u64,
    ) -> Result<(), Error> {
        let row = &self.ids.get(id).ok_or(Error::NotFound)?.row;
        if !may_use(ctx, session, id, row) && !auth::has_role(&ctx.meta, session, Role::Operator) {
            return Err(Error::Denied);
        }
        self.update(ctx, id, |row, step| row.abort(step, number))
    }

    /// The ids that this node coordinates, in order.
    pub(crate) fn rows_after(&self, after: Option<GroupName>) -> impl Iterator<Item = (GroupName, &Row)> {
        let rest = self.ids.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        rest.map(|(id, entry)| (id.clone(), &entry.row))
    }

    /// The vnodes that this node leads, and of which it has loaded all ids.
    pub(crate) fn loaded_vnodes(&mut self, ctx: &mut Context) -> SortedSet<VnodeId> {
        self.follow_leadership(ctx);
        let mut vnodes = SortedSet::from_iter(ctx.meta.all_vnodes());
        vnodes.retain(|vnode| ctx.raft.is_ready_leader(*vnode));
        for (name, _) in self.topics.iter().filter(|(_, topic)| topic.epoch.is_none()) {
            vnodes.remove(&ctx.meta.vnode_for_name(name));
        }
        vnodes
    }

    fn start(&mut self, ctx: &mut Context, work: Work) {
        // No grant decides a peer's question.
        let deadline = ctx.rt.now.plus(PATIENCE);
        let has_fresh_grants = matches!(work, Work::Peer(..));
        self.run(ctx, TransactionWork { work, deadline, has_fresh_grants });
    }

    pub(super) fn run(&mut self, ctx: &mut Context, job: TransactionWork) {
        let (topic, id) = match &job.work {
            Work::Client(_, _, id, _) | Work::Abort(_, _, id, _) => (coordinator_topic(id), Some(id.clone())),
            Work::Peer(.., question) => (
                TopicName::transactions(question.producer),
                self.by_producer.get(&question.producer).cloned(),
            ),
        };
        let requester = job.requester();
        let entry = id.as_ref().and_then(|id| self.ids.get(id));
        let is_busy = entry
            .is_some_and(|entry| entry.has_expired || entry.held.len() + entry.parked.len() >= WAITING_MAX);
        let Some(coordinated) = self.open(ctx, &topic) else { return requester.redirect(ctx, &topic) };
        if is_busy || coordinated.waiting.len() >= WAITING_MAX {
            return requester.fail(ctx, Error::Unavailable);
        }
        let Some(epoch) = coordinated.epoch else { return coordinated.waiting.push(job) };
        let result = self.perform(ctx, &job.work, id.as_ref());
        match (&result, &id) {
            (Err(Error::Concurrent), Some(id)) if ctx.rt.now < job.deadline => {
                probe!("transactions: a request waits for the previous markers");
                wake(ctx, id, job.deadline);
                return self.ids.get_mut(id).expect("it has a transaction").parked.push(job);
            }
            (Err(Error::Denied), _) if !job.has_fresh_grants => {
                let retry = AfterBarrier::Retry(TransactionWork { has_fresh_grants: true, ..job });
                return self.defer(ctx, requester, Freshness::Cluster, retry);
            }
            (Err(Error::Full), Some(id)) => {
                let user = match &job.work {
                    Work::Client(_, session, ..) | Work::Abort(_, session, ..) => &session.user,
                    Work::Peer(..) => &self.ids[id].row.owner,
                };
                ctx.rt.refuse_entry(Table::TransactionalIds, user);
            }
            _ => {}
        }
        let response = result.unwrap_or_else(|error| requester.refusal(error));
        self.respond(ctx, response, id, topic, epoch);
    }

    /// `id` is the transactional id that the work concerns, if there is one.
    fn perform(&mut self, ctx: &mut Context, work: &Work, id: Option<&GroupName>) -> Result<Response, Error> {
        match work {
            Work::Client(to, session, id, op) => {
                self.execute(ctx, to.connection, session, id, op).map(|reply| Response::Client(*to, reply))
            }
            Work::Abort(tag, session, id, number) => {
                self.abort(ctx, session, id, *number).map(|()| Response::Job(*tag, Ok(())))
            }
            Work::Peer(node, call, question) => {
                self.answer(ctx, id, question).map(|answer| Response::Peer(*node, *call, answer))
            }
        }
    }

    /// Sends the response after a proposal or a barrier that begins later than now, so that a deposed coordinator
    /// sends none.
    fn respond(
        &mut self,
        ctx: &mut Context,
        response: Response,
        id: Option<GroupName>,
        topic: TopicName,
        epoch: u64,
    ) {
        let requester = response.requester();
        let entry = id.as_ref().and_then(|id| self.ids.get(id));
        let after = id.zip(entry.map(|entry| entry.changed));
        if entry.is_some_and(|entry| entry.changed > entry.proposed) {
            return self.send_once_stored(ctx, response, after);
        }
        let needs = Freshness::Vnode(ctx.meta.vnode_for_name(&topic));
        self.defer(ctx, requester, needs, AfterBarrier::Respond { response, topic, epoch, after });
    }

    fn defer(&mut self, ctx: &mut Context, requester: Requester, needs: Freshness<'_>, then: AfterBarrier) {
        if !self.barriers.defer(ctx, NO_REQUEST, needs, then) {
            requester.fail(ctx, Error::Unavailable);
        }
    }

    pub(super) fn resume_parked(&mut self, ctx: &mut Context, id: &GroupName) {
        let entry = self.ids.get_mut(id).expect("it is loaded");
        let is_due = |job: &mut TransactionWork| entry.row.marker().is_none() || job.deadline <= ctx.rt.now;
        let due = Vec::from_iter(entry.parked.extract_if(.., is_due));
        if let Some(at) = entry.parked.iter().map(|job| job.deadline).min() {
            wake(ctx, id, at);
        }
        for job in due {
            self.run(ctx, job);
        }
    }

    fn execute(
        &mut self,
        ctx: &mut Context,
        connection: ConnectionId,
        session: &Session,
        id: &GroupName,
        op: &Op,
    ) -> Result<Reply, Error> {
        let Some(entry) = self.ids.get(id) else { return self.create(ctx, session, id, op) };
        let was_open = entry.row.state == State::Open;
        match op {
            Op::Describe => return describe(ctx, session, id, &entry.row),
            _ if !may_use(ctx, session, id, &entry.row) => Err(Error::Denied),
            Op::Init { timeout_ms, current } => {
                let result =
                    self.update(ctx, id, |row, step| row.init(step, &session.user, *timeout_ms, *current));
                if was_open && result == Err(Error::Concurrent) {
                    super::log(ctx, id, Change::Fenced);
                }
                result
            }
            Op::AddPartitions(by, topics) => self.add(ctx, connection, id, |row, step| {
                for (topic, name, partitions) in topics {
                    for partition in partitions {
                        row.add(step, *by, (*topic, name), &Part::Partition(*partition))?;
                    }
                }
                Ok(())
            }),
            Op::AddGroup(by, group) => {
                self.add(ctx, connection, id, |row, step| row.add_group(step, *by, group))
            }
            Op::End { producer, is_commit, raises_epoch, connected_at } => {
                let decides = was_open && entry.row.producer == *producer;
                // A parked request passes here again, because the next transaction may have begun meanwhile.
                if decides && !raises_epoch && !entry.deciders.includes(connection, *connected_at) {
                    probe!("transactions: an end may be late");
                    return Err(Error::MayBeLate);
                }
                if decides && *is_commit && self.delay_commit(ctx, id) {
                    probe!("transactions: a commit waits for a backup's cut");
                    return Err(Error::Concurrent);
                }
                self.update(ctx, id, |row, step| row.end(step, *producer, *is_commit, *raises_epoch))
            }
        }?;
        Ok(Reply::Producer(self.ids[id].row.producer))
    }

    /// Runs an AddPartitionsToTxn or AddOffsetsToTxn, whose connection may then end the transaction.
    fn add(
        &mut self,
        ctx: &mut Context,
        connection: ConnectionId,
        id: &GroupName,
        work: impl FnOnce(&mut Row, &mut Step) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if self.ids[id].row.state != State::Open && self.delay_beginning(ctx, id) {
            return Err(Error::Concurrent);
        }
        let changed_before = self.ids[id].changed;
        self.update(ctx, id, work)?;
        let entry = self.ids.get_mut(id).expect("it was just updated");
        let is_repetition = entry.changed == changed_before;
        entry.deciders.on_added(connection, is_repetition, ctx.rt.now);
        Ok(())
    }

    fn create(
        &mut self,
        ctx: &mut Context,
        session: &Session,
        id: &GroupName,
        op: &Op,
    ) -> Result<Reply, Error> {
        let Op::Init { timeout_ms, current } = *op else {
            return Err(if matches!(op, Op::Describe) { Error::NotFound } else { Error::UnknownProducer });
        };
        let step = self.step(ctx, &coordinator_topic(id), &session.user);
        if !auth::authorize_any_topic(ctx, session, Operation::Write) && !has_grant(ctx, session, id) {
            return Err(Error::Denied);
        } else if !self.has_room_for_new_id(ctx, &coordinator_topic(id), &session.user) {
            return Err(Error::Full);
        }
        let row = Row::new(&step, KeyHash::Xxh32.of(id.as_bytes()), &session.user, timeout_ms, current);
        let reply = Reply::Producer(row.producer);
        self.load(ctx, id, row, true);
        Ok(reply)
    }

    fn answer(
        &mut self,
        ctx: &mut Context,
        id: Option<&GroupName>,
        question: &Question,
    ) -> Result<Answer, Error> {
        let Question { producer, topic, name, part, write, overdue } = question;
        if let Some(Overdue { number, spans_loss }) = *overdue {
            let own = TopicName::transactions(*producer);
            let stored = self.topics[&own].rows(&ctx.meta, &own);
            if stored.is_some_and(|rows| rows.has_recovered_commit(*producer, number))
                || spans_loss && id.is_some_and(|id| self.ids[id].row.has_committed(*producer, number))
            {
                return Ok(Answer::Committed);
            }
        }
        let Some(id) = id else {
            return Ok(if write.is_some() { Answer::UnknownProducer } else { Answer::NotIncluded });
        };
        if let Some(write) = write {
            let by = Producer { id: *producer, epoch: write.epoch };
            self.update(ctx, id, |row, step| {
                if write.user != row.user {
                    // Even with the current epoch: a grant may have reserved the id for its new user.
                    return Err(if write.user == row.owner { Error::Fenced } else { Error::Denied });
                } else if write.id != IdDigest::of(id.as_bytes()) {
                    // The user may have lost access to this id, and have named another to pass the check.
                    return Err(Error::UnknownProducer);
                } else if !write.may_add {
                    row.check_announced(by, *topic, part)?;
                }
                row.add(step, by, (*topic, name), part)
            })?;
        }
        let entry = &self.ids[id];
        Ok(match entry.row.state {
            _ if !entry.row.includes(*topic, part) => Answer::NotIncluded,
            State::Open if entry.row.producer.id == *producer => {
                let remaining_ms = entry.deadline.since(ctx.rt.now).as_millis() as u32;
                Answer::Open { number: entry.row.number, id: id.clone(), remaining_ms }
            }
            State::Ending(marker) if marker.producer == *producer => Answer::Ending(marker),
            _ => Answer::NotIncluded,
        })
    }

    fn list(
        &mut self,
        ctx: &mut Context,
        session: &Session,
        after: Option<GroupName>,
    ) -> Result<Reply, Error> {
        self.follow_leadership(ctx);
        if self.topics.values().any(|topic| topic.epoch.is_none()) {
            return Err(Error::Unavailable);
        }
        let visible = self.rows_after(after).filter(|(id, row)| may_see(ctx, session, id, row));
        let page = visible.take(ctx.rt.config.scan_batch_max);
        Ok(Reply::Listed(page.map(|(id, row)| (id, row.describe(ctx.rt.wall))).collect()))
    }
}

/// Changes nothing, because the request may yet be refused. An output becomes fixed with its first batch.
fn prepare(
    ctx: &mut Context,
    kinds: &mut Kinds,
    session: &Session,
    name: &TopicName,
    is_output: bool,
) -> Result<Reply, Error> {
    let row = ctx.meta.resolve_for_kafka(name).map_err(|_| Error::UnknownPartition)?;
    let id = row.id();
    let is_name_reused = row.name_epoch > 0;
    let reply = Ok(Reply::Topic { id, partitions: row.partition_count() as u32, is_name_reused });
    // Even the marker of an empty transaction would take an offset that belongs to an import.
    if row.life != Life::Open {
        return if is_output { Err(Error::NotWritable) } else { reply };
    }
    let checked =
        if is_output { kinds.check_output(ctx, id, session) } else { kinds.check_input(ctx, id, session) };
    checked.map_err(|_| Error::NotWritable)?;
    reply
}

fn describe(ctx: &Context, session: &Session, id: &GroupName, row: &Row) -> Result<Reply, Error> {
    if !may_see(ctx, session, id, row) {
        return Err(Error::Denied);
    }
    let topics = row.topics.values().filter_map(|(name, parts)| {
        let numbers = parts
            .iter()
            .filter_map(|part| if let Part::Partition(number) = part { Some(*number) } else { None });
        let numbers = SortedSet::from_iter(numbers);
        (!numbers.is_empty() && auth::can_access_topic(ctx, session, name.as_str().as_bytes()))
            .then(|| (name.clone(), numbers))
    });
    Ok(Reply::Described(row.describe(ctx.rt.wall), topics.collect()))
}

fn has_grant(ctx: &Context, session: &Session, id: &GroupName) -> bool {
    auth::is_granted(ctx, session, Operation::Write, Resource::TransactionalId(id.as_bytes()))
}

fn may_use(ctx: &Context, session: &Session, id: &GroupName, row: &Row) -> bool {
    row.owner == session.user || has_grant(ctx, session, id)
}

pub(crate) fn may_see(ctx: &Context, session: &Session, id: &GroupName, row: &Row) -> bool {
    let resource = Resource::TransactionalId(id.as_bytes());
    row.owner == session.user && auth::authorize(ctx, session, Operation::Describe, resource)
        || auth::monitors(ctx, session, resource)
}

impl TransactionWork {
    pub(super) fn requester(&self) -> Requester {
        match self.work {
            Work::Client(id, ..) => Requester::Client(id),
            Work::Abort(tag, ..) => Requester::Job(tag),
            Work::Peer(node, call, _) => Requester::Peer(node, call),
        }
    }
}

impl Requester {
    /// For the errors that are safe to send without a barrier.
    pub(super) fn fail(self, ctx: &mut Context, error: Error) {
        self.refusal(error).send(ctx);
    }

    fn redirect(self, ctx: &mut Context, topic: &TopicName) {
        let Self::Peer(node, call) = self else { return self.fail(ctx, Error::NotCoordinator) };
        let hint = ctx.raft.leader_hint(&ctx.meta, ctx.meta.vnode_for_name(topic));
        Response::Peer(node, call, Answer::NotCoordinator { hint }).send(ctx);
    }

    fn refusal(self, error: Error) -> Response {
        let answer = match error {
            Error::NotCoordinator => Answer::NotCoordinator { hint: None },
            Error::InvalidState => Answer::NotIncluded,
            Error::Fenced => Answer::Fenced,
            Error::UnknownProducer => Answer::UnknownProducer,
            Error::Denied => Answer::Denied,
            _ => Answer::Unavailable,
        };
        match self {
            Self::Client(id) => Response::Client(id, Reply::Failed(error)),
            Self::Job(tag) => Response::Job(tag, Err(error)),
            Self::Peer(node, call) => Response::Peer(node, call, answer),
        }
    }
}

impl Response {
    pub(super) fn requester(&self) -> Requester {
        match *self {
            Self::Client(id, _) => Requester::Client(id),
            Self::Job(tag, _) => Requester::Job(tag),
            Self::Peer(node, call, _) => Requester::Peer(node, call),
        }
    }

    pub(super) fn send(self, ctx: &mut Context) {
        match self {
            Self::Client(id, reply) => ctx.reply(id, reply),
            Self::Job(tag, result) => ctx.rt.complete_job(tag, result),
            Self::Peer(node, call, answer) => ctx.rt.respond(node, call, Message::TransactionReply(answer)),
        }
    }
}
