//! The messages about access (AC), clients (CL), partitions (PT), transactions (TX), the group list (GL), mirrors (MI)
//! and the trash (TR), each with the name of its vector. The property tests also mutate them.

use types::acl::{Operation, Resource, ResourceType, Rule};
use types::mirror::{Progress, Report, Stop, StopCause};
use types::{NodeId, Offset, VnodeId, WallTime};
use wire::access::{Basis, Decision, Question};
use wire::import::{Guard, Step, Target};
use wire::partitions::{PartitionBroker, PartitionInfo, PartitionPage};
use wire::request::{ResetGroup, SettingChanges};
use wire::response::{GroupProgress, GroupRow, GroupRows, GroupState, ImportInfo, TopicKind, TopicSetup};
use wire::transactions::{Transaction, TransactionList, Withheld, WithheldPartition};
use wire::trash::TrashPage;
use wire::{ApiKey, Payload, Request, Str, clients};

pub(super) fn requests() -> Vec<(&'static str, Request)> {
    let question = Question {
        user: "u".into(),
        address: Some([10_u8, 0, 0, 1].into()),
        operation: Operation::Write,
        resource_type: ResourceType::Topic,
        name: "t".into(),
    };
    let query = clients::Query {
        user: Some("u".into()),
        topic: Some("t".into()),
        search: Some("s".into()),
        by_user: true,
        order: clients::Order::Errors,
        max: 7,
    };
    let reset = ResetGroup {
        topic: s("t"),
        group: s("g"),
        cursor: None,
        source_group: None,
        force: true,
        dry_run: false,
    };
    let from = Some(Box::new(("a".into(), "b".into())));
    let import = |step| Request::Import { target: Target { topic: "t".into(), source: "s".into() }, step };
    let guard =
        || Some(Box::new(Guard { source_prefix: "p".into(), include: "i".into(), exclude: "e".into() }));
    let settings = || SettingChanges(vec![("a".into(), s("b"))]);
    let report =
        Report { caught_up_at: Some(WallTime(2)), checkpoint_at: Some(WallTime(3)), stop: Some(stop()) };
    vec![
        ("AC1", Request::CheckAccess(Box::new(question))),
        ("CL1", Request::ListClients(Box::new(query))),
        ("PT1", Request::ListPartitions { topic: s("t"), from: 2, max: 3 }),
        ("PT3", Request::FetchOffset { topic: s("t"), partition: 3, offset: 1842 }),
        ("PT4", Request::ResetPartition { reset: Box::new(reset), partition: 3, offset: Some(4) }),
        ("TX1", Request::ListTransactions { topic: s("t"), id: s("x") }),
        ("TX3", Request::AbortTransaction { id: s("x"), number: 2 }),
        ("TX4", Request::DescribeWithheld { topic: s("t") }),
        ("GL1", Request::ListGroupStates { topic: s("t"), group: s("g"), from }),
        (
            "MI1",
            import(Step::Create {
                starts: vec![Offset(2)],
                settings: settings(),
                dry_run: true,
                guard: guard(),
            }),
        ),
        ("MI2", import(Step::Grow { total: 3 })),
        ("MI3", import(Step::Report { report: Box::new(report), settings: settings() })),
        ("MI4", import(Step::AddRules { rules: vec![rule()], guard: guard() })),
        ("MI5", import(Step::RemoveRules { rules: vec![rule()], guard: guard() })),
        ("MJ1", import(Step::ForceFinish)),
        ("MJ2", import(Step::Jump { partition: 1, offsets: Offset(2)..Offset(9) })),
    ]
}

pub(super) fn payloads() -> Vec<(&'static str, ApiKey, Payload)> {
    let decision = Decision { basis: Basis::DenyRule, rule: Some(rule()), notes: vec!["n".into()] };
    let partition = WithheldPartition { partition: 1, offset: 2, records: 3, producer: 4, age_ms: 5 };
    let withheld = Withheld { partitions: vec![partition], missing: vec!["n".into()] };
    let trash = TrashPage { topics: Vec::new(), more: true, period_ms: 2, full_nodes: vec!["n".into()] };
    vec![
        ("AC2", ApiKey::CheckAccess, Payload::Decision(Box::new(decision))),
        ("CL2", ApiKey::ListClients, Payload::Clients(Box::new(client_list()))),
        ("PT2", ApiKey::ListPartitions, Payload::Partitions(partitions())),
        ("TX2", ApiKey::ListTransactions, Payload::Transactions(Box::new(transactions()))),
        ("TX5", ApiKey::DescribeWithheld, Payload::Withheld(withheld)),
        ("GL2", ApiKey::ListGroupStates, Payload::GroupRows(Box::new(group_rows()))),
        ("MI6", ApiKey::DescribeSetup, Payload::Setup(Box::new(mirror_setup()))),
        ("TR1", ApiKey::ListTrash, Payload::Trash(trash)),
    ]
}

fn s(text: &'static str) -> Str {
    Some(text.into())
}

fn rule() -> Rule {
    Rule::deny("u", Operation::Write, Resource::TransactionalId(b"x"))
}

fn stop() -> Stop {
    Stop { cause: StopCause::Replaced, at: WallTime(4), detail: "d".into() }
}

fn client_list() -> clients::List {
    let origin = clients::Origin {
        client_id: "c".into(),
        address: [10_u8, 0, 0, 1].into(),
        protocol: clients::Protocol::Http,
        software: "s".into(),
    };
    let row = clients::Row {
        identity: clients::Identity { user: "u".into(), origin: Some(origin) },
        connections: 9,
        rates: clients::Traffic {
            requests: 1,
            errors: 2,
            bytes_in: 3,
            bytes_out: 4,
            records_in: 5,
            records_out: 6,
        },
        is_throttled: true,
        topics: vec!["t".into()],
        last_error: Some("e".into()),
        producer_byte_rate: Some(7),
        consumer_byte_rate: Some(8),
    };
    clients::List { rows: vec![row], more: true, missing_nodes: vec!["n".into()] }
}

fn partitions() -> PartitionPage {
    let replicas = vec![PartitionBroker { broker: 6, node: NodeId(7), is_in_sync: true }];
    let partition = PartitionInfo {
        partition: 1,
        start: 2,
        end: Some(4),
        stable_end: Some(3),
        leader: Some(5),
        replicas,
    };
    PartitionPage { kind: TopicKind::Fixed, total: 8, partitions: vec![partition], more: true }
}

fn transactions() -> TransactionList {
    let transaction = Transaction {
        id: "x".into(),
        number: 1,
        state: "Ongoing".into(),
        user: "u".into(),
        producer: 2,
        age_ms: 3,
        timeout_ms: 4,
        topics: vec!["t".into()],
    };
    TransactionList { transactions: vec![transaction], more: true, missing: vec![VnodeId(5)] }
}

fn group_rows() -> GroupRows {
    let progress = GroupProgress {
        state: GroupState::Blocked,
        lag: 3,
        withheld: 4,
        blocked_ms: Some(5),
        ..GroupProgress::default()
    };
    let row = GroupRow {
        group: "g".into(),
        topic: "t".into(),
        members: Some(2),
        progress: Some(progress),
        oldest_ms: Some(6),
        group_type: None,
    };
    GroupRows { rows: vec![row], next: Some(("a".into(), "b".into())) }
}

fn mirror_setup() -> TopicSetup {
    let progress = Progress {
        began_at: Some(WallTime(1)),
        caught_up_at: Some(WallTime(2)),
        checkpoint_at: Some(WallTime(3)),
        stop: Some(stop()),
    };
    let import = Some(ImportInfo { source: "s".into(), is_finished: false, progress, now: WallTime(5) });
    TopicSetup {
        kind: TopicKind::Fixed,
        partitions: 3,
        pin: None,
        fixed_by: None,
        settings: Vec::new(),
        import,
        extras: wire::response::SetupExtras::default(),
    }
}
