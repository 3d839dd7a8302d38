//! Names the handler of each operation of the native protocol.
//!
//! The match has no catch-all arm, so an operation without a handler does not compile. An arm only calls its handler.

#![warn(clippy::wildcard_enum_match_arm, reason = "every operation must name its handler")]

use metadata::cluster::Command;
use wire::backup::Request as BackupStep;
use wire::request::{ConfigScope, Subject};
use wire::scan::TimeBound;
use wire::{Payload, Reason, Request as R};

use super::{Node, deps};
use crate::admin::cluster_wide::Caller;
use crate::admin::raft_status::PartialReply;
use crate::admin::topics::{Growth, Setup};
use crate::admin::{
    self, Outcome, PENDING, accept_loss, acls, backup, cluster, flags, group_key, inspect, leader, page,
    policies, quotas, ready, resolve_topic, settings, tier, topics, trash, upgrade, user_lists, users,
};
use crate::api::event::RequestId;
use crate::api::request::Request;
use crate::api::session::Session;
use crate::auth;
use crate::diagnosis::{clients, group_progress, overview, share_status};
use crate::groups::{self, SkipTask};
use crate::native::lookup::{Address, Lookup};
use crate::native::{consume, produce, routes, scan};
use crate::runtime::tags::admin::Deletion;
use crate::runtime::tags::groups::KafkaQuery;

/// An arm that binds with `ref` keeps the whole request, whose needs are checked again after a census.
pub(super) fn dispatch(node: &mut Node, id: RequestId, session: &Session, request: R) -> Outcome {
    let caller = |request: &R| Caller::new(id, session, request);
    let ctx = &mut node.ctx;
    let admin = &mut node.admin;
    let explainer = node.diagnosis.explainer();
    match request {
        // Records.
        R::NewProducer { topic } => {
            produce::new_producer(ctx, &node.writer, id, topic);
            PENDING
        }
        R::Routes { topic } => ready(Payload::Routes(routes::describe(ctx, &node.writer, &topic)?)),
        R::DescribeLayout { topic } => {
            scan::describe_layout(ctx, id, topic.as_ref());
            PENDING
        }
        R::ListPartitions { topic, from, max } => {
            let topic = resolve_topic(&ctx.meta, &topic)?;
            let page = admin::kafka::partitions::list(ctx, session, topic, from, max)?;
            node.consumers.find_ends(deps!(node, consume), id, topic, page);
            PENDING
        }
        R::FetchOffset { topic, partition, offset } => {
            let record = (&topic.unwrap_or_default(), Address::Offset { partition, offset });
            node.consumers.look_up(deps!(node, consume), id, session, record, Lookup::Fetch)?;
            PENDING
        }
        R::FetchRecord { topic, id: record_id } => {
            let record = (&topic.unwrap_or_default(), Address::Id(&record_id));
            node.consumers.look_up(deps!(node, consume), id, session, record, Lookup::Fetch)?;
            PENDING
        }
        R::SeekRecord { topic, id: record_id, is_end } => {
            let record = (&topic.unwrap_or_default(), Address::Id(&record_id));
            let bound = if is_end { TimeBound::End } else { TimeBound::Start };
            node.consumers.look_up(deps!(node, consume), id, session, record, Lookup::Seek(bound))?;
            PENDING
        }
        R::SeekTime { topic, at_ms } => {
            node.consumers.seek(deps!(node, consume), id, &topic.unwrap_or_default(), at_ms);
            PENDING
        }

        // Descriptions of topics.
        R::ListTopics { ref prefix, ref after, max } => {
            admin.list_topics(caller(&request), prefix, after, max)
        }
        R::MeasureTopics { ref prefix, ref after } => {
            overview::topic_measures::list(admin, caller(&request), prefix, after)
        }
        R::ListTrash { ref topic, ref after, max } => {
            admin.find_trash(&ctx.meta, caller(&request), topic, after.as_ref(), max)
        }
        R::DescribeTopic { ref topic, from_range, max } => {
            admin.describe_topic(deps!(node, admin), caller(&request), topic.clone(), from_range, max)
        }
        R::DescribeSetup { topic } => inspect::describe_setup(ctx, &topic),

        // Changes of topics.
        R::CreateTopic { ref topic, keyspace_bits: bits } => {
            admin.create_topic(ctx, caller(&request), topic.clone(), 1, Ok(Setup::Plain { bits }))
        }
        R::CreateTopicWith { ref topic, keyspace_bits: bits, ranges, settings: ref changes } => {
            let setup = settings::initial(changes).map(|settings| Setup::Elastic { bits, ranges, settings });
            admin.create_topic(ctx, caller(&request), topic.clone(), ranges, setup)
        }
        R::CreateFixedTopic { ref topic, partitions, settings: ref changes, dry_run, ref assignments } => {
            let assignments = assignments.clone();
            let setup = settings::initial(changes).map(|settings| Setup::Fixed {
                partitions,
                settings,
                dry_run,
                import: None,
                assignments,
            });
            admin.create_topic(ctx, caller(&request), topic.clone(), partitions, setup)
        }
        R::AddPartitions { ref topic, total, dry_run, ref assignments } => {
            let growth = Growth { total, assignments: assignments.clone() };
            admin.add_partitions(ctx, caller(&request), topic.clone(), growth, dry_run)
        }
        R::PinTopic { topic, pinned } => topics::pin(ctx, id, session, &topic, pinned),
        R::AutoAssign { topic } => topics::auto_assign(ctx, id, &topic),
        R::MakeElastic { topic } => topics::make_elastic(ctx, id, &topic),
        R::SplitRange { topic, range } => {
            topics::split_range(ctx, &mut admin.capacity, id, session, &topic, range)
        }
        R::ForceSplitRange { topic, range } => {
            topics::force_split(ctx, &mut admin.capacity, id, session, &topic, range)
        }
        R::MergeRanges { topic, a, b } => topics::merge_ranges(ctx, id, &topic, [a, b]),
        R::SealTopic { topic } => topics::seal(ctx, id, &topic),
        R::DeleteTopic { topic } => {
            topics::delete(ctx, &mut admin.capacity, id, session, &topic, Deletion::default())
        }
        R::ForceDeleteTopic { topic } => {
            let deletion = Deletion { forces: true, purges: false };
            topics::delete(ctx, &mut admin.capacity, id, session, &topic, deletion)
        }
        R::PurgeTopic { topic, id: None, force } => {
            let deletion = Deletion { forces: force, purges: true };
            topics::delete(ctx, &mut admin.capacity, id, session, &topic, deletion)
        }
        R::PurgeTopic { topic, id: Some(trashed), .. } => trash::purge(ctx, id, &topic, trashed),
        R::UndeleteTopic { topic, id: wanted, force } => {
            trash::undelete(ctx, &mut node.tier, id, &topic, wanted, force)
        }
        R::AcceptLoss { topic, loss } => accept_loss::serve(ctx, id, &topic, loss),
        R::ListGaps { topic } => accept_loss::list_gaps(&ctx.meta, &node.reader, &topic),
        R::AcceptGaps { topic, gaps } => accept_loss::accept_gaps(ctx, &node.reader, id, &topic, gaps),

        // Settings and policies.
        R::AlterTopic { topic, settings } => {
            settings::configure(admin, ctx, id, session, &ConfigScope::Topic(topic), &settings, false)
        }
        R::Configure { scope, settings, dry_run } => {
            settings::configure(admin, ctx, id, session, &scope, &settings, dry_run)
        }
        R::DescribeConfig { scope } => settings::describe(&ctx.meta, &scope),
        R::SetQuota { entity, rates, dry_run } => quotas::set(ctx, id, *entity, &rates, dry_run),
        R::ListQuotas => quotas::list(ctx),
        R::DeletePolicy { name, force: true } => policies::force_delete(ctx, id, name.unwrap_or_default()),
        R::DeletePolicy { ref name, force: false } => {
            admin.delete_unused_policy(&ctx.meta, caller(&request), name.clone().unwrap_or_default())
        }
        R::BindTopicPolicy { topic, name } => policies::bind(ctx, id, &topic, name),
        R::GetPolicy { topic } => policies::get(&ctx.meta, &topic),
        R::ListPolicies => policies::list(ctx),
        R::PreviewRetention(ref preview) => admin.preview_retention(ctx, caller(&request), preview.clone()),
        R::PreviewPolicy { ref name, ref json } => admin.preview_policy(ctx, caller(&request), name, json),
        R::PreviewConfigure { ref scope, ref settings } => {
            admin.preview_configure(ctx, caller(&request), scope, settings)
        }

        // Consumer groups.
        R::Commit(_)
        | R::StreamAck(_)
        | R::LeaveGroup { .. }
        | R::CreateGroup(_)
        | R::ResetGroup(_)
        | R::ResetPartition { .. }
        | R::DeleteGroup { .. }
        | R::EvictMember { .. } => {
            node.groups.on_request(deps!(node, groups), id, session, Request::Wire(request));
            PENDING
        }
        R::ListGroups { ref topic, ref after, max } => {
            admin.list_groups(ctx, caller(&request), topic.clone(), after, max)
        }
        R::DescribeGroup { topic, group } => {
            let key = group_key(resolve_topic(&ctx.meta, &topic)?, &group)?;
            node.groups.describe_group(deps!(node, groups), id, key);
            PENDING
        }
        R::DescribeKafkaGroup { topic, group } => {
            let key = group_key(resolve_topic(&ctx.meta, &topic)?, &group)?;
            groups::kafka::query_kafka_group(ctx, key, KafkaQuery::Describe(id));
            PENDING
        }
        R::NextRecords { topic, group, ranges, from_range } => {
            let key = group_key(resolve_topic(&ctx.meta, &topic)?, &group)?;
            node.groups.find_next(
                deps!(node, groups),
                id,
                session,
                key,
                SkipTask::List { ranges, from_range },
            );
            PENDING
        }
        R::SkipRecord { topic, group, id: record } => {
            let key = group_key(resolve_topic(&ctx.meta, &topic)?, &group)?;
            let record = types::RecordId::parse(record.as_deref().unwrap_or_default(), key.topic);
            let task = SkipTask::Skip { record: record.map_err(|_| Reason::InvalidRecordId)?, attempt: 1 };
            node.groups.find_next(deps!(node, groups), id, session, key, task);
            PENDING
        }
        R::Redeliver(letters) => {
            let key = group_key(resolve_topic(&ctx.meta, &letters.topic)?, &letters.group)?;
            let reader = session.clone();
            admin.serve_in_share(id, session, move |job| admin::redelivery::serve(job, reader, key, *letters))
        }

        // Transactions.
        R::ListTransactions { topic, id: wanted } => {
            admin.list_transactions(&ctx.meta, id, session, &topic, wanted)
        }
        R::AbortTransaction { id: name, number } => {
            admin.abort_transaction(&ctx.meta, id, session, &name, number)
        }
        R::DescribeWithheld { topic } => admin.describe_withheld(ctx, id, session, &topic),

        // Users and ACLs.
        R::DeleteUser { username } => users::delete(ctx, id, username),
        R::SetRole { username, role } => users::set_role(ctx, id, username, role),
        R::SetPermissions { username, permissions } => {
            users::set_permissions(ctx, id, username, &permissions)
        }
        R::UnlockUser { username, address } => users::unlock(ctx, id, username, address),
        R::GrantAcl(acl) => users::change_acl(ctx, id, Command::Grant, acl),
        R::RevokeAcl(acl) => users::change_acl(ctx, id, Command::Revoke, acl),
        R::CheckAccess(question) => ready(Payload::Decision(Box::new(auth::check_access(ctx, &question)?))),
        R::AddRules { rules } => acls::add(ctx, id, rules),
        R::RemoveRules { rules } => acls::remove(ctx, id, rules),
        R::ListRules { filter, after } => {
            let rules = acls::list(&ctx.meta, &filter, after.as_deref(), ctx.rt.config.frame_bytes_max)?;
            ready(Payload::Rules(rules))
        }
        R::ListUsers => user_lists::without_roles(ctx),
        R::ListUsersV2 => user_lists::with_roles(ctx),
        R::ListUsersPage { after, max } => user_lists::page(ctx, &after, max),
        R::DescribeUsers { from, max } => user_lists::details(ctx, &from, max),
        R::ListAcls { username } => user_lists::grants(ctx, &username),

        // The cluster.
        R::ClusterTime => ready(Payload::Time(ctx.rt.wall.0)),
        R::NodeNames => {
            let nodes = ctx.meta.cluster().nodes();
            ready(Payload::NodeNames(nodes.map(|(node, row)| (node, row.name.as_str().to_owned())).collect()))
        }
        R::ClusterStatus { after, max } => {
            let status = Box::new(cluster::status_page(ctx, after, max)?);
            admin.add_raft_status(ctx, &node.health, id, PartialReply::Status(status))
        }
        R::NodeLoads => ready(Payload::NodeLoads(cluster::node_loads(ctx))),
        R::DescribeRing { from_token, max } => admin.describe_ring(ctx, caller(&request), from_token, max),
        R::ChangeNode { node, change, dry_run } => admin.change_node(caller(&request), node, change, dry_run),
        R::Reshard { .. } | R::Rebalance { .. } => {
            let change = leader::ChangeRing::of(&request)?;
            admin.serve(id, move |job| change.answer(job))
        }
        R::ListFlags => flags::list(ctx),
        R::EnableFlag { flag, dry_run } => {
            flags::enable(ctx, &mut admin.jobs, id, flag.unwrap_or_default(), dry_run)
        }
        R::UpgradeStatus { stop: None } => upgrade::report(ctx, 0),
        R::UpgradeStatus { stop: Some(node) } => admin.check_stop(&ctx.meta, caller(&request), node),
        R::FinalizeUpgrade => upgrade::finalize(ctx, id),

        // Tiered storage and backups.
        R::Tier(step) => tier::serve(deps!(node, admin), id, session.clone(), step),
        R::TierStatus => {
            node.tier.report_status(ctx, id);
            PENDING
        }
        R::Backup(ref step @ (BackupStep::Topics | BackupStep::ReachableTopics { .. })) => {
            admin.list_for_backup(caller(&request), step.clone())
        }
        R::Backup(BackupStep::Export { ref topic }) => {
            admin.export_topic(deps!(node, admin), caller(&request), topic.clone())
        }
        R::Backup(BackupStep::ConfigureGroup { group, settings, dead_letter_user }) => {
            settings::restore_group(admin, ctx, id, session, group, &settings, &dead_letter_user)
        }
        R::Backup(step) => backup::serve(ctx, &mut node.tier, &mut admin.capacity, id, session, step),

        // Diagnosis.
        R::Explain(Subject::Node { node }) => explainer.explain_node(admin, caller(&request), node),
        R::Explain(Subject::Balance) => crate::diagnosis::explain::balance::serve(admin, id, session),
        R::Explain(subject) => explainer.explain_in_topic(admin, deps!(node, admin), id, session, subject),
        R::ListSegments { topic, from_range, from_segment, max, depth } => {
            explainer.check_room(admin, &ctx.meta, session)?;
            let from = (from_range, from_segment);
            admin.inspections.list_segments(deps!(node, admin), id, &topic, from, max, depth)
        }
        R::ListClients(query) => clients::list(admin, ctx, id, session, *query),
        R::ListGroupStates { topic, group, from } => {
            let question =
                overview::group_states::ListKeys::new(&ctx.meta, session, &topic, &group, from.as_deref())?;
            admin.serve_in_share(id, session, move |job| overview::group_states::list(job, question))
        }
        R::DescribeShareGroup { topic, group } => {
            let key = group_key(resolve_topic(&ctx.meta, &topic)?, &group)?;
            let asker = session.clone();
            admin.serve_in_share(id, session, move |job| share_status::report(job, asker, key))
        }
        R::GroupProgress { topic, group } => {
            let key = group_key(resolve_topic(&ctx.meta, &topic)?, &group)?;
            admin.serve_in_share(id, session, move |job| group_progress::report(job, key))
        }
        R::GroupLag { topic, group, from_range, max } => {
            let key = group_key(resolve_topic(&ctx.meta, &topic)?, &group)?;
            node.groups.query_group_lag(deps!(node, groups), id, key, from_range, page::size(max));
            PENDING
        }

        // The driver answers these, or turns them into other requests.
        R::Auth { .. }
        | R::MtlsAuth
        | R::TokenAuth { .. }
        | R::ResumeSession { .. }
        | R::Hello { .. }
        | R::Produce(_)
        | R::ProduceBatch(_)
        | R::ProduceIdempotent(_)
        | R::ProducePartition { .. }
        | R::Fetch(_)
        | R::FetchBatches(_)
        | R::FetchCompressed(_)
        | R::FetchSpan(_)
        | R::Subscribe(_)
        | R::OpenStream(_)
        | R::AckStream { .. }
        | R::RewindStream { .. }
        | R::CloseStream { .. }
        | R::CreateUser { .. }
        | R::CreateUserWithRole { .. }
        | R::ImportUser { .. }
        | R::ChangePassword { .. }
        | R::ChangeOwnPassword { .. }
        | R::DefinePolicy { .. }
        | R::Import { .. }
        | R::ImportAppend(_) => Err(Reason::UnknownApiKey),
    }
}
