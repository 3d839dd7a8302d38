//! The operator's native commands. [`role`] matches on every operation, so a new one does not compile until it
//! has a place here.

use broker::api::dispatch::Dispatch;
use broker::{Reply, Request};
use bytes::Bytes;
use metadata::cluster::NodeState;
use metadata::vnode::{Life, Topic};
use types::settings::{RETENTION_MS, RETENTION_RANGE_BYTES, Scope};
use types::{AcceptedLoss, NodeId, Offset};
use wire::request::{
    Acl, ConfigScope, Depth, NodeChange, PreviewRetention, ResetGroup, RetentionChange, SettingChanges,
    Subject,
};
use wire::{ApiKey, Payload, Reason, Request as Wire, Str, import, tier};

use super::settings::{Changes, encode};
use super::{AUDITOR, Checked, is_open, kafka_commands, model, state};
use crate::cluster::policies::FLAG;
use crate::cluster::records::{bytes, topic_name};
use crate::cluster::world::World;
use crate::harness::shrink::FaultKind;
use crate::invariants::{Violation, ensure};

/// The operator's commands never name the user or the groups of the workload.
pub(super) const USER: &str = "guest";
pub(super) const GROUP: &str = "group-0";
pub(super) const POLICY: &str = "policy";
const OPEN_TOPICS_MAX: usize = 4;

/// The weight of a command that changes no records.
pub(super) const HARMLESS: usize = 1;

#[derive(Clone, Copy)]
pub(super) enum Command {
    Native(fn(&mut World, Target) -> Wire),
    /// One that takes several steps, may not apply, or uses Kafka's protocol.
    Procedure(fn(&mut World, Target) -> Checked),
}

/// Who sends a command, through which node, and for which topic.
#[derive(Clone, Copy)]
pub(super) struct Target {
    pub(super) client: usize,
    pub(super) node: NodeId,
    pub(super) topic: usize,
}

impl Target {
    fn name(self) -> Str {
        text(&topic_name(self.topic))
    }
}

pub(super) enum Role {
    Operator {
        weight: usize,
        command: Command,
    },
    /// Applications send it.
    Application,
    /// It gives up a promise.
    Forced,
}

fn native(weight: usize, build: fn(&mut World, Target) -> Wire) -> Role {
    Role::Operator { weight, command: Command::Native(build) }
}

fn harmless(build: fn(&mut World, Target) -> Wire) -> Role {
    native(HARMLESS, build)
}

pub(super) fn procedure(weight: usize, run: fn(&mut World, Target) -> Checked) -> Role {
    Role::Operator { weight, command: Command::Procedure(run) }
}

pub(super) fn text(text: &str) -> Str {
    Some(bytes(text))
}

pub(super) fn role(key: ApiKey) -> Role {
    use ApiKey as Key;
    match key {
        Key::CreateTopic => procedure(2, |world, to| world.create_careless_topic(to, Shape::Plain)),
        Key::CreateTopicWith => procedure(2, |world, to| world.create_careless_topic(to, Shape::Elastic)),
        Key::CreateFixedTopic => procedure(2, |world, to| world.create_careless_topic(to, Shape::Fixed)),
        Key::Import => procedure(4, World::import_step),
        Key::SealTopic => {
            procedure(2, |world, to| world.issue_rarely(to, Wire::SealTopic { topic: to.name() }))
        }
        Key::DeleteTopic => native(2, |world, to| {
            world.allow_deletion(to.topic);
            Wire::DeleteTopic { topic: to.name() }
        }),
        Key::UndeleteTopic => procedure(2, World::undelete_any),
        Key::PurgeTopic => procedure(2, World::purge),
        Key::SplitRange => {
            native(8, |world, to| Wire::SplitRange { topic: to.name(), range: world.pick_range(to) })
        }
        Key::MergeRanges => native(6, |world, to| {
            let a = world.pick_range(to);
            let other = world.pick_range(to);
            Wire::MergeRanges { topic: to.name(), a, b: world.pick(&[a + 1, other]) }
        }),
        Key::AddPartitions => native(2, |world, to| Wire::AddPartitions {
            topic: to.name(),
            total: world.pick(&[2, 3, 7]),
            dry_run: false,
            assignments: Vec::new(),
        }),
        Key::PinTopic => {
            native(2, |world, to| Wire::PinTopic { topic: to.name(), pinned: world.chance(0.3) })
        }
        Key::MakeElastic => native(3, |_, to| Wire::MakeElastic { topic: to.name() }),
        Key::AutoAssign => native(1, |_, to| Wire::AutoAssign { topic: to.name() }),
        Key::AlterTopic => native(5, |world, to| Wire::AlterTopic {
            topic: to.name(),
            settings: encode(&world.ask_for_changes(to, Scope::Topic)),
        }),
        Key::Configure => native(6, |world, to| {
            let scope = world.pick_scope(to);
            let settings = encode(&world.ask_for_changes(to, scope.kind()));
            Wire::Configure { scope, settings, dry_run: false }
        }),
        Key::DefinePolicy => procedure(3, World::define_careless_policy),
        Key::DeletePolicy => native(2, |_, _| Wire::DeletePolicy { name: text(POLICY), force: false }),
        Key::BindTopicPolicy => native(4, |world, to| {
            world.careless().model.topics[to.topic].may_have_policy = true;
            Wire::BindTopicPolicy {
                topic: to.name(),
                name: world.pick(&[Some(POLICY), Some(POLICY), None]).map(bytes),
            }
        }),
        // Nothing is unreadable, so this must give up nothing.
        Key::AcceptLoss => native(2, |world, to| {
            let losses = [
                AcceptedLoss::Nothing,
                AcceptedLoss::Objects { round: 2 },
                AcceptedLoss::Batches { token: 0 },
            ];
            Wire::AcceptLoss { topic: to.name(), loss: world.pick(&losses) }
        }),
        Key::AcceptGaps => native(1, |_, to| {
            let offsets = types::LostOffsets::new(types::RangeSeq(0), Offset(0)..Offset(1));
            Wire::AcceptGaps { topic: to.name(), gaps: vec![offsets] }
        }),
        Key::ChangeNode => native(12, |world, _| world.node_change()),
        Key::Reshard => native(3, |world, _| Wire::Reshard { to: world.pick(&[1, 2, 3, 4]), dry_run: false }),
        Key::Rebalance => native(2, |_, _| Wire::Rebalance { dry_run: false }),
        Key::Tier => native(6, |world, to| Wire::Tier(world.tier_step(to))),
        Key::Backup => procedure(4, World::backup_step),
        Key::EnableFlag => harmless(|_, _| Wire::EnableFlag { flag: text(FLAG), dry_run: false }),
        Key::FinalizeUpgrade => harmless(|_, _| Wire::FinalizeUpgrade),

        Key::CreateGroup | Key::SeekTime => {
            procedure(HARMLESS, |world, to| world.move_group(to, Wire::CreateGroup))
        }
        Key::ResetPartition => procedure(HARMLESS, |world, to| {
            world.move_group(to, |reset| Wire::ResetPartition {
                reset: Box::new(reset),
                partition: 0,
                offset: None,
            })
        }),
        Key::ResetGroup => procedure(HARMLESS, |world, to| world.move_group(to, Wire::ResetGroup)),
        Key::NextRecords | Key::SkipRecord => procedure(HARMLESS, World::skip_next_record),
        Key::DeleteGroup => {
            harmless(|_, to| Wire::DeleteGroup { topic: to.name(), group: text(GROUP), force: false })
        }
        Key::EvictMember => harmless(|_, to| Wire::EvictMember {
            topic: to.name(),
            group: text(GROUP),
            member: text("member"),
        }),

        Key::CreateUser => harmless(|_, _| Wire::CreateUser {
            username: text(USER),
            password: text("secret"),
            permissions: Vec::new(),
        }),
        Key::CreateUserWithRole => harmless(|_, _| Wire::CreateUserWithRole {
            username: text(USER),
            password: text("secret"),
            role: text("viewer"),
            permissions: Vec::new(),
        }),
        Key::ImportUser => harmless(|_, _| Wire::ImportUser {
            username: text(USER),
            password_hash: text("hash"),
            role: None,
            permissions: Vec::new(),
        }),
        Key::DeleteUser => harmless(|_, _| Wire::DeleteUser { username: text(USER) }),
        Key::ChangePassword => {
            harmless(|_, _| Wire::ChangePassword { username: text(USER), new_password: text("other") })
        }
        Key::SetRole => harmless(|_, _| Wire::SetRole { username: text(USER), role: text("operator") }),
        Key::SetPermissions => {
            harmless(|_, _| Wire::SetPermissions { username: text(USER), permissions: vec![text("consume")] })
        }
        Key::UnlockUser => harmless(|_, _| Wire::UnlockUser { username: text(USER), address: None }),
        Key::GrantAcl => harmless(|_, to| Wire::GrantAcl(acl(to))),
        Key::AddRules => harmless(|_, to| Wire::AddRules { rules: deny_rules(to) }),
        Key::RemoveRules => harmless(|_, to| Wire::RemoveRules { rules: deny_rules(to) }),
        Key::CheckAccess => harmless(|_, _| {
            Wire::CheckAccess(Box::new(wire::access::Question {
                user: USER.to_owned(),
                address: None,
                operation: types::acl::Operation::Read,
                resource_type: types::acl::ResourceType::Group,
                name: "g".to_owned(),
            }))
        }),
        Key::ListRules => harmless(|_, _| Wire::ListRules { filter: Box::default(), after: None }),
        Key::RevokeAcl => harmless(|_, to| Wire::RevokeAcl(acl(to))),

        Key::ListUsers => harmless(|_, _| Wire::ListUsers),
        Key::ListUsersV2 => harmless(|_, _| Wire::ListUsersV2),
        Key::ListUsersPage => harmless(|_, _| Wire::ListUsersPage { after: None, max: 0 }),
        Key::DescribeUsers => harmless(|_, _| Wire::DescribeUsers { from: None, max: 0 }),
        Key::ListAcls => harmless(|_, _| Wire::ListAcls { username: text(USER) }),
        Key::GetPolicy => harmless(|_, to| Wire::GetPolicy { topic: to.name() }),
        Key::ListClients => harmless(|_, _| Wire::ListClients(Box::default())),
        Key::ListQuotas => harmless(|_, _| Wire::ListQuotas),
        // High enough that the readers still finish.
        Key::SetQuota => harmless(|world, _| Wire::SetQuota {
            entity: Box::new(types::quota::Entity {
                user: Some(types::quota::Name::Default),
                ..Default::default()
            }),
            rates: wire::request::SettingChanges(vec![(
                "consumer_byte_rate".into(),
                world.pick(&[None, Some("1e7")]).map(Into::into),
            )]),
            dry_run: false,
        }),
        Key::ListPolicies => harmless(|_, _| Wire::ListPolicies),
        Key::ListTopics => harmless(|_, _| Wire::ListTopics { prefix: None, after: None, max: 0 }),
        Key::ListTrash => harmless(|_, _| Wire::ListTrash { topic: None, after: None, max: 0 }),
        Key::DescribeTopic => {
            harmless(|_, to| Wire::DescribeTopic { topic: to.name(), from_range: 0, max: 0 })
        }
        Key::ListPartitions => harmless(|_, to| Wire::ListPartitions { topic: to.name(), from: 0, max: 0 }),
        Key::DescribeLayout => harmless(|_, to| Wire::DescribeLayout { topic: to.name() }),
        Key::ListGaps => harmless(|_, to| Wire::ListGaps { topic: to.name() }),
        Key::DescribeSetup => harmless(|_, to| Wire::DescribeSetup { topic: to.name() }),
        Key::DescribeConfig => harmless(|world, to| Wire::DescribeConfig { scope: world.pick_scope(to) }),
        Key::ListGroups => harmless(|_, to| Wire::ListGroups { topic: to.name(), after: None, max: 0 }),
        Key::DescribeGroup => harmless(|_, to| Wire::DescribeGroup { topic: to.name(), group: text(GROUP) }),
        Key::DescribeKafkaGroup => {
            harmless(|_, to| Wire::DescribeKafkaGroup { topic: to.name(), group: text(GROUP) })
        }
        Key::DescribeShareGroup => {
            harmless(|_, to| Wire::DescribeShareGroup { topic: to.name(), group: text(GROUP) })
        }
        Key::Redeliver => harmless(|_, to| {
            Wire::Redeliver(Box::new(wire::redelivery::Redeliver {
                topic: to.name(),
                group: text(GROUP),
                purpose: wire::redelivery::Purpose::Deliver,
                dry_run: true,
                key: None,
                letters: Vec::new(),
            }))
        }),
        Key::GroupLag => {
            harmless(|_, to| Wire::GroupLag { topic: to.name(), group: text(GROUP), from_range: 0, max: 0 })
        }
        Key::ListTransactions => harmless(|_, _| Wire::ListTransactions { topic: None, id: None }),
        Key::AbortTransaction => procedure(1, World::abort_oldest_transaction),
        Key::DescribeWithheld => harmless(|_, to| Wire::DescribeWithheld { topic: to.name() }),
        Key::ListGroupStates => {
            harmless(|_, _| Wire::ListGroupStates { topic: None, group: None, from: None })
        }
        Key::GroupProgress => harmless(|_, to| Wire::GroupProgress { topic: to.name(), group: text(GROUP) }),
        Key::ClusterStatus => harmless(|_, _| Wire::ClusterStatus { after: None, max: 0 }),
        Key::MeasureTopics => harmless(|_, _| Wire::MeasureTopics { prefix: None, after: None }),
        Key::NodeLoads => harmless(|_, _| Wire::NodeLoads),
        Key::NodeNames => harmless(|_, _| Wire::NodeNames),
        Key::ClusterTime => harmless(|_, _| Wire::ClusterTime),
        Key::DescribeRing => harmless(|_, _| Wire::DescribeRing { from_token: 0, max: 0 }),
        Key::ListFlags => harmless(|_, _| Wire::ListFlags),
        Key::UpgradeStatus => harmless(|_, to| Wire::UpgradeStatus { stop: Some(to.node) }),
        Key::TierStatus => harmless(|_, _| Wire::TierStatus),
        Key::ListSegments => harmless(|world, to| {
            let depth = world.pick(&[Depth::Metadata, Depth::Replicas, Depth::Verify, Depth::Bounds]);
            Wire::ListSegments { topic: to.name(), from_range: 0, from_segment: 0, max: 0, depth }
        }),
        Key::Explain => native(3, |world, to| {
            Wire::Explain(match world.pick(&[0, 1, 2]) {
                0 => Subject::Range { topic: to.name(), range: world.pick_range(to) },
                1 => Subject::Node { node: world.pick(&world.ids()) },
                _ => Subject::Group { topic: to.name(), group: text(GROUP) },
            })
        }),
        // The model does not learn of these limits, so they must delete nothing.
        Key::PreviewRetention => harmless(|_, to| {
            let change = RetentionChange::Alter(expire_everything());
            Wire::PreviewRetention(PreviewRetention { topic: to.name(), change, active: Vec::new() })
        }),
        Key::PreviewConfigure => harmless(|world, to| Wire::PreviewConfigure {
            scope: world.pick_scope(to),
            settings: expire_everything(),
        }),
        Key::PreviewPolicy => harmless(|_, _| Wire::PreviewPolicy {
            name: text(POLICY),
            json: bytes(r#"{"retention.max_age_ms":0}"#),
        }),

        Key::ForceDeleteTopic | Key::ForceSplitRange => Role::Forced,
        Key::Auth
        | Key::MtlsAuth
        | Key::TokenAuth
        | Key::ResumeSession
        | Key::Hello
        | Key::ChangeOwnPassword
        | Key::Routes
        | Key::NewProducer
        | Key::Produce
        | Key::ProduceBatch
        | Key::ProduceIdempotent
        | Key::ProducePartition
        | Key::ProduceAfter
        | Key::ProduceRouted
        | Key::ImportAppend
        | Key::Fetch
        | Key::FetchBatches
        | Key::FetchCompressed
        | Key::FetchSpan
        | Key::FetchRecord
        | Key::FetchOffset
        | Key::SeekRecord
        | Key::Commit
        | Key::LeaveGroup
        | Key::Subscribe
        | Key::StreamAck
        | Key::OpenStream
        | Key::AckStream
        | Key::RewindStream
        | Key::CloseStream => Role::Application,
    }
}

/// The workloads run as an administrator, whom no rule may stop.
fn deny_rules(to: Target) -> Vec<types::acl::Rule> {
    use types::acl::{Operation, Resource, Rule, WILDCARD};
    vec![Rule::deny(WILDCARD, Operation::All, Resource::Topic(&to.name().unwrap_or_default()))]
}

fn acl(to: Target) -> Acl {
    Acl { username: text(USER), operation: text("produce"), pattern: to.name() }
}

pub(super) fn expire_everything() -> SettingChanges {
    encode(&Changes::from([(RETENTION_MS, Some("0"))]))
}

fn enable_tiering() -> tier::Request {
    tier::Request::Enable { location: "s3://bucket".to_owned(), without_delete: false }
}

fn import_request(topic: usize, step: import::Step) -> Wire {
    Wire::Import {
        target: import::Target { topic: bytes(&topic_name(topic)), source: "kafka".to_owned() },
        step,
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    Plain,
    Elastic,
    Fixed,
    Imported,
}

impl World {
    pub(super) fn choose_commands(&mut self) -> Vec<Command> {
        let kafka_roles = kafka::APIS.iter().map(|api| kafka_commands::role(api.key));
        let mut chosen = Vec::new();
        for role in ApiKey::ALL.into_iter().map(role).chain(kafka_roles) {
            if let Role::Operator { weight, command } = role
                && self.chance(if weight > 5 { 0.7 } else { 0.5 })
            {
                chosen.extend(std::iter::repeat_n(command, weight));
            }
        }
        chosen
    }

    pub(super) fn set_up_topics(&mut self) -> Checked {
        if self.options.is_tiered {
            self.call_until_done(&Wire::Tier(enable_tiering()).into())?;
        }
        if state(self).settings.contains(&RETENTION_RANGE_BYTES) {
            let changes = Changes::from([(RETENTION_RANGE_BYTES, Some("2000"))]);
            self.careless().model.cluster.add(&changes);
            let request =
                Wire::Configure { scope: ConfigScope::Cluster, settings: encode(&changes), dry_run: false };
            self.call_until_done(&request.into())?;
        }
        let rate = self.pick(&["1", "500", "5000"]);
        self.set_throttled_rates(Some(rate))?;
        let to = Target { client: AUDITOR, node: self.ids()[0], topic: 0 };
        for shape in [Shape::Elastic, Shape::Fixed] {
            self.create_careless_topic(to, shape)?;
            self.wait(|world| world.is_waiting(AUDITOR).then(|| "a creation has no reply".to_owned()))?;
        }
        self.define_careless_policy(to)
    }

    pub(super) fn issue_command(&mut self, client: usize, node: NodeId) -> Checked {
        if self.options.scope.excludes(FaultKind::Operator) {
            return Ok(());
        }
        let may_be_deleted = self.chance(0.1);
        let topic = self.pick_topic(|row| may_be_deleted || !row.life.is_deleted()).unwrap_or(0);
        let to = Target { client, node, topic };
        // Whatever commands the seed has, the writers need topics.
        let model = &state(self).model;
        let has_trash = !model.topics_where(Topic::is_trashed).is_empty();
        let lacks_topics = model.topics_where(is_open).len() < 2;
        if has_trash && self.chance(0.1) {
            return self.undelete_any(to);
        }
        if lacks_topics && self.chance(0.1) {
            let shape = self.pick(&[Shape::Elastic, Shape::Fixed]);
            return self.create_careless_topic(to, shape);
        }
        match self.pick(&state(self).commands.clone()) {
            Command::Native(build) => {
                let request = build(self, to);
                self.issue(to, request)
            }
            Command::Procedure(run) => run(self, to),
        }
    }

    pub(super) fn issue(&mut self, to: Target, request: Wire) -> Checked {
        self.issue_then(to, request, |_, _| Ok(()))
    }

    /// Prepares a request as the server does, and sends it.
    pub(super) fn issue_then(
        &mut self,
        to: Target,
        request: Wire,
        then: impl FnOnce(&mut Self, &Reply) -> Checked + 'static,
    ) -> Checked {
        let description = format!("{request:?}");
        let request = match Dispatch::from_wire(request) {
            Ok(Dispatch::Core(request)) => request,
            Ok(Dispatch::HashPassword(change, _) | Dispatch::ImportHash(change, _)) => {
                Request::SetPassword { change, hash: "$test$".into() }
            }
            other => return Err(Violation::new("REPLY", format!("{description} is invalid: {other:?}"))),
        };
        self.call_then(to.client, to.node, request, move |world, reply| {
            world.clock.log(|| format!("operator: {description} -> {reply:?}"));
            world.summary.commands += 1;
            world.summary.refused += u64::from(matches!(reply, Reply::Failed(_)));
            ensure(*reply != Reply::Failed(Reason::InternalError), "OUTCOME", || {
                format!("{description} has caused an internal error")
            })?;
            then(world, reply)
        })
    }

    /// For a command that ends a topic's part in the run.
    fn issue_rarely(&mut self, to: Target, request: Wire) -> Checked {
        if self.chance(0.2) { self.issue(to, request) } else { Ok(()) }
    }

    /// Takes a name that no other request will ever create, unless there are enough topics.
    pub(super) fn reserve_topic(&mut self, settings: &Changes) -> Option<usize> {
        let model = &mut self.careless().model;
        if model.topics_where(|row| matches!(row.life, Life::Open | Life::Following)).len() >= OPEN_TOPICS_MAX
        {
            return None;
        }
        let mut topic = model::Topic::default();
        topic.asked.replace(settings);
        model.topics.push(topic);
        Some(model.topics.len() - 1)
    }

    pub(super) fn initial_settings(&mut self) -> Changes {
        let mut changes = self.random_changes(Scope::Topic, 0.4);
        changes.retain(|_, value| value.is_some());
        changes
    }

    fn create_careless_topic(&mut self, to: Target, shape: Shape) -> Checked {
        let changes = if shape == Shape::Plain { Changes::new() } else { self.initial_settings() };
        let Some(index) = self.reserve_topic(&changes) else { return Ok(()) };
        let topic = text(&topic_name(index));
        let settings = encode(&changes);
        let request = match shape {
            Shape::Plain => Wire::CreateTopic { topic, keyspace_bits: 16 },
            Shape::Elastic => {
                Wire::CreateTopicWith { topic, keyspace_bits: 16, ranges: self.pick(&[1, 1, 2]), settings }
            }
            Shape::Fixed => Wire::CreateFixedTopic {
                topic,
                partitions: self.pick(&[1, 2, 6]),
                settings,
                dry_run: false,
                assignments: Vec::new(),
            },
            Shape::Imported => {
                let starts = vec![Offset(0), Offset(70)];
                import_request(index, import::Step::Create { starts, settings, dry_run: false, guard: None })
            }
        };
        self.issue(to, request)
    }

    /// Also tries the steps on topics that are not being imported, which must refuse them.
    fn import_step(&mut self, to: Target) -> Checked {
        let following = self.pick_topic(|row| row.life == Life::Following);
        let guard = self.chance(0.5).then(|| {
            let include = ".*".to_owned();
            Box::new(import::Guard { source_prefix: String::new(), include, exclude: String::new() })
        });
        let step = match self.pick(&[0, 0, 1, 1, 2, 3, 4, 5, 6, 7, 8, 9]) {
            0 | 1 if following.is_none() => return self.create_careless_topic(to, Shape::Imported),
            0 => import::Step::Ends,
            2 if following.is_none() => import::Step::Trim { starts: vec![Offset(20), Offset(90)] },
            4 => import::Step::Read { partition: 1, from: Offset(70) },
            5 => {
                let offset = import::ImportedOffset { partition: 1, offset: 70, metadata: String::new() };
                import::Step::SetOffsets { group: bytes(GROUP), offsets: vec![offset] }
            }
            6 => import::Step::Grow { total: self.pick(&[2, 3]) },
            7 => {
                let mirror = Target { topic: following.unwrap_or(to.topic), ..to };
                let settings = encode(&self.ask_for_changes(mirror, Scope::Topic));
                import::Step::Report { report: Box::default(), settings }
            }
            8 => import::Step::AddRules { rules: deny_rules(to), guard },
            9 => import::Step::RemoveRules { rules: deny_rules(to), guard },
            _ => import::Step::Finish,
        };
        self.issue(to, import_request(following.unwrap_or(to.topic), step))
    }

    pub(super) fn allow_deletion(&mut self, topic: usize) {
        self.careless().model.topics[topic].may_be_deleted = true;
        self.model.topic(&topic_name(topic)).delete_requested = true;
    }

    fn undelete_any(&mut self, to: Target) -> Checked {
        let topic = self.pick_topic(|row| row.life.is_deleted()).unwrap_or(to.topic);
        self.issue(to, Wire::UndeleteTopic { topic: text(&topic_name(topic)), id: None, force: false })
    }

    fn purge(&mut self, to: Target) -> Checked {
        let trashed = self.pick_topic(Topic::is_trashed);
        if trashed.is_none() && self.chance(0.8) {
            return Ok(());
        }
        let index = trashed.unwrap_or(to.topic);
        self.allow_deletion(index);
        let topic = &mut self.careless().model.topics[index];
        topic.may_be_purged = true;
        let id = trashed.and(topic.stored.as_ref()).map(|stored| stored.id);
        self.issue(to, Wire::PurgeTopic { topic: text(&topic_name(index)), id, force: false })
    }

    pub(super) fn pick_range(&mut self, to: Target) -> u64 {
        let stored = state(self).model.topics[to.topic].stored.iter();
        let ranges = stored.flat_map(|stored| stored.vnode.active_ranges_of(stored.id));
        let numbers = Vec::from_iter(ranges.map(|(id, _)| id.seq.0));
        if numbers.is_empty() { 0 } else { self.pick(&numbers) }
    }

    fn pick_scope(&mut self, to: Target) -> ConfigScope {
        match self.pick(&[Scope::Cluster, Scope::Policy, Scope::Topic]) {
            Scope::Policy => ConfigScope::Policy(text(POLICY)),
            Scope::Topic => ConfigScope::Topic(to.name()),
            _ => ConfigScope::Cluster,
        }
    }

    /// Chooses changes, and tells the model.
    pub(super) fn ask_for_changes(&mut self, to: Target, scope: Scope) -> Changes {
        let changes = self.random_changes(scope, if scope == Scope::Policy { 0.25 } else { 0.1 });
        let model = &mut self.careless().model;
        match scope {
            Scope::Policy => model.policies.add(&changes),
            Scope::Topic => model.topics[to.topic].asked.add(&changes),
            _ => model.cluster.add(&changes),
        }
        changes
    }

    fn define_careless_policy(&mut self, to: Target) -> Checked {
        let mut policy = broker::Policy::default();
        let changes = self.ask_for_changes(to, Scope::Policy);
        policy.merge(changes.into_iter().map(|(name, value)| (name.to_owned(), value.map(str::to_owned))));
        self.call_then(to.client, to.node, Request::DefinePolicy { name: bytes(POLICY), policy }, |_, _| {
            Ok(())
        })
    }

    pub(super) fn draining_nodes(&self) -> Vec<NodeId> {
        let nodes = self.newest_cluster().into_iter().flat_map(|cluster| cluster.nodes());
        nodes.filter(|(_, node)| node.state == NodeState::Draining).map(|(id, _)| id).collect()
    }

    /// Notes that the node may be removed. The faults need two nodes.
    pub(super) fn dismiss(&mut self, node: NodeId) -> bool {
        let others =
            self.nodes.keys().filter(|id| **id != node && !state(self).dismissed.contains(id)).count();
        if others >= 2 {
            self.careless().dismissed.insert(node);
        }
        others >= 2
    }

    fn node_change(&mut self) -> Wire {
        let draining = self.draining_nodes();
        if draining.is_empty() || self.chance(0.12) {
            let is_degraded = self.nodes.values().any(|node| node.process.is_none());
            let dry_run = !is_degraded && self.chance(0.6);
            self.summary.drains_in_outages += u64::from(is_degraded);
            let change = self.pick(&[NodeChange::Drain, NodeChange::Shrink]);
            return Wire::ChangeNode { node: self.pick(&self.ids()), change, dry_run };
        }
        let node = self.pick(&draining);
        let change =
            self.pick(&[NodeChange::Undrain, NodeChange::Drain, NodeChange::Shrink, NodeChange::Remove]);
        let dry_run = match change {
            NodeChange::Drain | NodeChange::Shrink | NodeChange::Undrain => false,
            NodeChange::Remove => !self.dismiss(node),
            NodeChange::ForceRemove => unreachable!("the operator forces nothing"),
        };
        Wire::ChangeNode { node, change, dry_run }
    }

    fn tier_step(&mut self, to: Target) -> tier::Request {
        let pinned = self.newest_cluster().and_then(|cluster| cluster.tier().pinned.first().copied());
        match self.pick(&[0, 0, 1, 2, 3, 4, 4, 4, 5, 6]) {
            0 if self.options.is_tiered => enable_tiering(),
            1 => tier::Request::Disable,
            2 => tier::Request::Recall { topic: to.name() },
            3 => tier::Request::TakeOver { location: None, without_delete: false },
            4 => tier::Request::FinishTakeOver,
            5 => tier::Request::DropManifest { round: pinned.unwrap_or(1) },
            _ => tier::Request::BackUpNow,
        }
    }

    fn move_group(&mut self, to: Target, request: fn(ResetGroup) -> Wire) -> Checked {
        let at_ms = self.pick(&[0, crate::driver::WALL_MS + self.clock.now / 2000, u64::MAX]);
        self.call_then(
            to.client,
            to.node,
            Wire::SeekTime { topic: to.name(), at_ms }.into(),
            move |world, reply| {
                let Reply::Ok(Payload::Cursor(cursor)) = reply else { return Ok(()) };
                let reset = ResetGroup {
                    topic: to.name(),
                    group: text(GROUP),
                    cursor: Some(cursor.clone()),
                    source_group: None,
                    force: false,
                    dry_run: false,
                };
                world.issue(to, request(reset))
            },
        )
    }

    /// The abort races with the writer's commit.
    fn abort_oldest_transaction(&mut self, to: Target) -> Checked {
        self.issue_then(to, Wire::ListTransactions { topic: None, id: None }, move |world, reply| {
            let Reply::Ok(Payload::Transactions(list)) = reply else { return Ok(()) };
            let Some(oldest) = list.transactions.first() else { return Ok(()) };
            world.issue(to, Wire::AbortTransaction { id: text(&oldest.id), number: oldest.number })
        })
    }

    fn skip_next_record(&mut self, to: Target) -> Checked {
        let request =
            Wire::NextRecords { topic: to.name(), group: text(GROUP), ranges: Vec::new(), from_range: 0 };
        self.call_then(to.client, to.node, request.into(), move |world, reply| {
            let Reply::Ok(Payload::NextRecords(next)) = reply else { return Ok(()) };
            let id = next.records.first().map(|record| Bytes::from(record.id.to_string()));
            world.issue(to, Wire::SkipRecord { topic: to.name(), group: text(GROUP), id })
        })
    }
}
