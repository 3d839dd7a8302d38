//! Idempotent producers, which retry unanswered requests and unknown outcomes on any node, sometimes while an
//! earlier attempt is still in flight.
//!
//! This module tracks their producer ids, sequence numbers and unresolved requests, and has its own RNG. It
//! reports each request to the model once: as stored if any attempt was, and as refused only if every attempt
//! definitely had no effect.

use std::collections::BTreeMap;

use broker::{Produce, Reply, Request};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use types::{NodeId, ProducerEpoch, ProducerId, ProducerSequence, WallTime};
use wire::reason::Effect;

use super::{RequestKind, bytes};
use crate::cluster::model::Outcome;
use crate::cluster::world::World;
use crate::invariants::{Violation, ensure, inv_06};

/// The state of all idempotent producers in a run.
#[derive(Debug)]
pub(super) struct IdempotentProducers {
    rng: SmallRng,
    /// Sessions by client. Clients without an entry are not idempotent, and `None` means no producer id yet.
    sessions: BTreeMap<usize, Option<ProducerSession>>,
    /// Unresolved requests by number.
    requests: BTreeMap<u64, Attempts>,
    /// Attempts after which a client gives up.
    tries_max: u32,
    /// Every attempt names the request that it must not overtake.
    pub(super) keeps_order: bool,
}

/// A producer id issued by a node.
#[derive(Clone, Copy, Debug)]
struct ProducerSession {
    id: ProducerId,
    /// The node's wall clock in milliseconds, and the virtual time at which it was received.
    clock: (u64, u64),
    next_sequence: u32,
}

/// An unresolved request and its attempts.
#[derive(Clone, Debug)]
struct Attempts {
    client: usize,
    sequence: ProducerSequence,
    produce: Produce,
    in_flight: usize,
    tries: u32,
    /// Some attempt may have been stored.
    maybe_stored: bool,
    /// An attempt was acknowledged.
    stored: bool,
    /// An attempt failed with an error that retrying cannot fix.
    is_terminal: bool,
    reason: Option<wire::Reason>,
}

impl Default for IdempotentProducers {
    fn default() -> Self {
        Self {
            rng: SmallRng::seed_from_u64(0),
            sessions: BTreeMap::new(),
            requests: BTreeMap::new(),
            tries_max: 0,
            keeps_order: false,
        }
    }
}

impl IdempotentProducers {
    /// Makes a random subset of the clients idempotent, in most runs.
    pub(super) fn new(seed: u64, clients: usize) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x6f6e_6365_0000_0000);
        let is_enabled = rng.random_bool(0.7);
        let sessions =
            (0..clients).filter(|_| is_enabled && rng.random_bool(0.6)).map(|client| (client, None));
        let sessions = sessions.collect();
        let tries_max = [4, 40][rng.random_range(0..2)];
        Self { rng, sessions, requests: BTreeMap::new(), tries_max, keeps_order: matches!(seed % 4, 1 | 2) }
    }

    pub(super) fn is_idempotent(&self, client: usize) -> bool {
        self.sessions.contains_key(&client)
    }

    pub(super) fn has_request(&self, request: u64) -> bool {
        self.requests.contains_key(&request)
    }

    /// Returns the client's oldest request that has no attempt in flight.
    fn next_retry(&self, client: usize) -> Option<u64> {
        let own = self.requests.iter().filter(|(_, attempts)| attempts.client == client);
        own.filter(|(_, attempts)| attempts.in_flight == 0).map(|(request, _)| *request).next()
    }

    /// If ordering is enabled, returns the client's latest earlier request that may still be stored.
    fn predecessor(&self, client: usize, request: u64) -> Option<ProducerSequence> {
        let mut earlier = self.requests.range(..request).rev().map(|(_, attempts)| attempts);
        let unresolved =
            earlier.find(|attempts| self.keeps_order && attempts.client == client && !attempts.stored);
        unresolved.map(|attempts| attempts.sequence)
    }

    /// Allocates sequence numbers for `count` records. Returns `None` if the client has no producer id.
    fn allocate_sequence(&mut self, client: usize, count: u32, now: u64) -> Option<ProducerSequence> {
        let session = self.sessions.get_mut(&client)?.as_mut()?;
        let first = session.next_sequence;
        session.next_sequence = first.checked_add(count)?;
        let (ms, at) = session.clock;
        let own = self.requests.values().filter(|attempts| attempts.sequence.producer == session.id);
        let unresolved = own.filter(|attempts| !attempts.stored && !attempts.is_terminal);
        let lowest_unresolved = unresolved.map(|attempts| attempts.sequence.first).min().unwrap_or(first);
        let created_at = WallTime((ms + (now - at) / 1000).max(1));
        Some(ProducerSequence {
            after: None,
            producer: session.id,
            epoch: ProducerEpoch(0),
            first,
            resolved_below: lowest_unresolved,
            first_sent_at: created_at,
        })
    }
}

impl World {
    /// Lets an idempotent client retry a request or obtain a producer id. Returns false if it should send a
    /// new request instead.
    pub(super) fn retry_or_register(&mut self, id: NodeId, client: usize) -> Result<bool, Violation> {
        let idempotent = &mut self.records.idempotent;
        let Some(session) = idempotent.sessions.get(&client) else { return Ok(false) };
        // Pending retries go first. Occasionally resend a request that is still in flight.
        let retry = idempotent.next_retry(client).or_else(|| {
            let retry_early = idempotent.rng.random_bool(0.1);
            let own =
                idempotent.requests.iter().filter(|(_, attempts)| attempts.client == client && retry_early);
            own.map(|(request, _)| *request).next()
        });
        if let Some(request) = retry {
            self.send_attempt(id, request)?;
            return Ok(true);
        }
        if let Some(session) = session {
            // A request under an earlier producer id cannot be named as a predecessor, so wait for it.
            return Ok(idempotent
                .predecessor(client, u64::MAX)
                .is_some_and(|unresolved| unresolved.producer != session.id));
        }
        let topic = Some(bytes(&self.records.topics[self.records.producers[client].topic()]));
        self.records.producers[client].on_send(id);
        self.send_record_request(
            id,
            RequestKind::NewProducer { producer: client },
            0,
            Request::NewProducer { topic },
        )?;
        Ok(true)
    }

    /// Assigns sequence numbers to a new request and sends it. Returns false, without sending, if the client
    /// has no producer id.
    pub(super) fn send_first_attempt(
        &mut self,
        id: NodeId,
        client: usize,
        request: u64,
        produce: Produce,
    ) -> Result<bool, Violation> {
        let Some(sequence) = self.records.idempotent.allocate_sequence(client, produce.count, self.now)
        else {
            return Ok(false);
        };
        let produce = Produce { sequence: Some(sequence), ..produce };
        let (in_flight, tries) = (0, 0);
        let (maybe_stored, stored, is_terminal, reason) = (false, false, false, None);
        let attempts = Attempts {
            client,
            sequence,
            produce,
            in_flight,
            tries,
            maybe_stored,
            stored,
            is_terminal,
            reason,
        };
        self.records.idempotent.requests.insert(request, attempts);
        self.send_attempt(id, request)?;
        Ok(true)
    }

    fn send_attempt(&mut self, id: NodeId, request: u64) -> Result<(), Violation> {
        let Some(attempts) = self.records.idempotent.requests.get_mut(&request) else { return Ok(()) };
        attempts.in_flight += 1;
        attempts.tries += 1;
        let (client, sequence, mut produce) = (attempts.client, attempts.sequence, attempts.produce.clone());
        if attempts.tries > 1 {
            self.summary.produce_retries += 1;
        }
        let after = self.records.idempotent.predecessor(client, request).map(|predecessor| predecessor.first);
        produce.sequence = Some(ProducerSequence { after, ..sequence });
        self.records.producers[client].on_send(id);
        self.send_record_request(
            id,
            RequestKind::Produce { producer: client, request },
            0,
            Request::Produce(produce),
        )
    }

    /// Handles the reply to `NewProducer`. `None` means the node crashed.
    pub(super) fn on_producer_id_reply(
        &mut self,
        client: usize,
        reply: Option<&Reply>,
    ) -> Result<(), Violation> {
        self.records.producers[client].on_reply(format!("{reply:?}"));
        match reply {
            Some(Reply::Producer { id, now }) => {
                let session = ProducerSession { id: *id, clock: (now.0, self.now), next_sequence: 0 };
                self.records.idempotent.sessions.insert(client, Some(session));
                Ok(())
            }
            Some(Reply::Failed(_)) | None => Ok(()),
            Some(other) => Err(Violation::new(
                "REPLY",
                format!("unexpected reply to NewProducer from client {client}: {other:?}"),
            )),
        }
    }

    /// Handles the result of one attempt. `None` means the node crashed.
    pub(super) fn on_attempt_result(&mut self, request: u64, reply: Option<&Reply>) -> Result<(), Violation> {
        let count = u32::try_from(self.records.model.count(request)).unwrap_or(u32::MAX);
        let Some(attempts) = self.records.idempotent.requests.get_mut(&request) else { return Ok(()) };
        let client = attempts.client;
        attempts.in_flight -= 1;
        let mut session_expired = false;
        let mut is_first = false;
        match reply {
            None => attempts.maybe_stored = true,
            Some(Reply::Stored(stored)) => {
                inv_06::fully_acknowledged(format!("produce {request}"), *stored, count)?;
                is_first = !attempts.stored;
                attempts.stored = true;
            }
            Some(Reply::Failed(wire::Reason::InternalError)) => {
                return Err(Violation::new(
                    "OUTCOME",
                    format!("unexpected reply to produce {request}: {reply:?}"),
                ));
            }
            Some(Reply::Failed(reason)) => {
                attempts.reason = Some(*reason);
                attempts.maybe_stored |= reason.effect() == Effect::Unknown;
                session_expired = *reason == wire::Reason::ProducerForgotten;
                let cannot_dedup = session_expired || *reason == wire::Reason::OutOfWindow;
                ensure(*reason != wire::Reason::ProducerFenced, "INV-53", || {
                    format!(
                        "produce {request} was fenced although its producer has only one epoch: {reply:?}"
                    )
                })?;
                attempts.is_terminal |= cannot_dedup;
                self.summary.producer_state_expired += u64::from(cannot_dedup && !attempts.stored);
            }
            Some(other) => {
                return Err(Violation::new(
                    "REPLY",
                    format!("unexpected reply to produce {request}: {other:?}"),
                ));
            }
        }
        let is_finished =
            attempts.stored || attempts.is_terminal || attempts.tries >= self.records.idempotent.tries_max;
        let (in_flight, attempts) = (attempts.in_flight, attempts.clone());
        self.records.producers[client].on_reply(format!("{reply:?}"));
        if in_flight == 0 && is_finished {
            self.records.idempotent.requests.remove(&request);
        }
        if session_expired && !attempts.stored {
            // A client whose session expired continues under a new producer id.
            self.records.idempotent.sessions.insert(client, None);
        }
        let outcome = match (attempts.stored, attempts.maybe_stored) {
            (true, _) if is_first => Outcome::Acked,
            (true, _) => return Ok(()),
            (false, true) if in_flight == 0 && is_finished => Outcome::Unknown,
            (false, false) if in_flight == 0 && is_finished => Outcome::Refused,
            (false, _) => return Ok(()),
        };
        let records = u64::from(count);
        match outcome {
            Outcome::Acked => self.summary.records_acknowledged += records,
            Outcome::Unknown => self.summary.records_unknown += records,
            Outcome::Refused => self.summary.records_refused += records,
        }
        self.records.model.record_outcome(request, outcome, attempts.reason)?;
        if outcome == Outcome::Acked { self.audit_acknowledged(request, attempts.tries > 1) } else { Ok(()) }
    }
}
