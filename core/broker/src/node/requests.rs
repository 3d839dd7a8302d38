//! Takes a client's request from the intake to its handler.
//!
//! A request arrives with its needs checked, and waits for the fresh metadata that it declares. Then there is one
//! match for each level of [`Request`]: the native operations are in `operations`.

#![warn(clippy::wildcard_enum_match_arm, reason = "every request must name its handler")]

use wire::{Payload, Reason};

use super::{Node, deps, freshness, operations};
use crate::admin::{self, Outcome, PENDING, credentials, finish, leader, policies, ready, users};
use crate::api::event::RequestId;
use crate::api::kafka::{Request as KafkaRequest, share};
use crate::api::request::Request;
use crate::api::session::Session;
use crate::diagnosis::overview;
use crate::groups;
use crate::kafka;
use crate::native::{consume, produce};
use crate::needs;
use crate::runtime::tags::Scope;
use crate::share_groups;

/// The intake has just checked the request's needs.
pub(super) fn start(node: &mut Node, id: RequestId, session: &Session, request: Request) {
    let outcome = match node.waiting.hold(&mut node.ctx, id, session, &request) {
        Ok(false) => dispatch(node, id, session, request),
        Ok(true) => PENDING,
        Err(reason) => Err(reason),
    };
    finish(&mut node.ctx, id, outcome);
}

pub(super) fn on_required_barrier(node: &mut Node, scope: Scope, confirmed: bool) {
    let waiting = node.waiting.required.on_barrier(&mut node.ctx, scope, confirmed);
    for (id, (session, request), is_fresh) in waiting {
        let checked = if is_fresh {
            needs::check(&node.ctx, &session, &request.needs())
        } else {
            Err(Reason::Unavailable)
        };
        let outcome = checked.and_then(|()| dispatch(node, id, &session, request));
        finish(&mut node.ctx, id, outcome);
    }
}

pub(super) fn on_report_barrier(node: &mut Node, scope: Scope, confirmed: bool) {
    let waiting = node.waiting.reported.on_barrier(&mut node.ctx, scope, confirmed);
    for (id, (session, request), is_fresh) in waiting {
        let checked = needs::check(&node.ctx, &session, &request.needs());
        // During the wait, this node may have applied a deletion but not the creation after it.
        // Some handlers would send their own reply.
        let is_gone = freshness::reported(&node.ctx, &request).is_none();
        let checked = checked.and(if is_gone && !is_fresh { Err(Reason::NoSuchTopic) } else { Ok(()) });
        let outcome = match checked.and_then(|()| dispatch(node, id, &session, request)) {
            Err(Reason::NoSuchTopic) if !is_fresh => Err(Reason::Unavailable),
            Ok(Some(mut reply)) if !is_fresh => {
                admin::kafka::mark_unconfirmed(&mut reply);
                Ok(Some(reply))
            }
            outcome => outcome,
        };
        finish(&mut node.ctx, id, outcome);
    }
}

fn dispatch(node: &mut Node, id: RequestId, session: &Session, request: Request) -> Outcome {
    let ctx = &mut node.ctx;
    match request {
        Request::Wire(request) => operations::dispatch(node, id, session, request),
        Request::Kafka(request) => dispatch_kafka(node, id, session, *request),
        Request::Produce(request) => {
            produce::produce(ctx, (&mut node.writer, &mut node.id_requests), id, session, request);
            PENDING
        }
        Request::CheckProduce { topic, .. } => {
            produce::check_produce(ctx, &mut node.writer, id, topic);
            PENDING
        }
        Request::Fetch(fetch) if fetch.group.is_none() => {
            node.consumers.fetch(deps!(node, consume), id, session, fetch);
            PENDING
        }
        Request::Fetch(_)
        | Request::Subscribe(_)
        | Request::OpenStream(_)
        | Request::AckStream { .. }
        | Request::RewindStream { .. }
        | Request::CloseStream { .. }
        | Request::CheckDeleteGroup { .. }
        | Request::DeleteCheckedGroup { .. } => {
            node.groups.on_request(deps!(node, groups), id, session, request);
            PENDING
        }
        Request::Overview(request) => overview::report(&mut node.admin, ctx, id, session, *request),
        Request::AtLeader(request) => node.admin.serve(id, move |job| leader::forward(job, request)),
        Request::CheckAdmin => ready(Payload::Empty),
        Request::DefinePolicy { name, policy } => policies::define(ctx, id, name, policy),
        Request::SetPassword { change, hash } => users::set_password(ctx, id, session, change, &hash),
    }
}

fn dispatch_kafka(node: &mut Node, id: RequestId, session: &Session, request: KafkaRequest) -> Outcome {
    let ctx = &mut node.ctx;
    match request {
        KafkaRequest::Admin(request) => {
            return node.admin.dispatch_kafka(deps!(node, admin), id, session, request);
        }
        KafkaRequest::Scram(request) => return credentials::on_request(ctx, id, request),
        KafkaRequest::Import(request) if request.is_administrative() => {
            return node.admin.import(ctx, id, session, request);
        }
        // These owners send their own replies.
        KafkaRequest::Import(request) => node.kafka.on_import(deps!(node, kafka), id, session, request),
        KafkaRequest::Produce(request) => {
            node.kafka.produces.on_request(deps!(node, kafka), id, session, request)
        }
        KafkaRequest::Fetch(request) => {
            node.kafka.fetches.on_request(deps!(node, kafka), id, session, request)
        }
        KafkaRequest::Offsets(request) => {
            node.admin.on_offsets_request(deps!(node, admin), id, session, request)
        }
        KafkaRequest::ShareOffsets(request) => {
            node.admin.on_share_offsets_request(deps!(node, admin), id, session, request)
        }
        KafkaRequest::Groups(request) => node.kafka_groups.on_request(ctx, id, session, request),
        KafkaRequest::Transactions(request) => {
            node.transactions.on_request(ctx, &mut node.kafka.produces.kinds, (id, session), request)
        }
        KafkaRequest::Share(share::Request::Assignment(member)) => {
            return node.admin.find_share_assignment(ctx, id, session, member);
        }
        KafkaRequest::Share(request) => {
            node.share_groups.on_request(deps!(node, share_groups), id, session, request)
        }
    }
    PENDING
}
