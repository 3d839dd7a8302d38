//! The stored side of share groups: their settings, and how their rows answer native clients.

use metadata::machine::Version;
use metadata::vnode::SetShareStarts;
use types::GroupName;
use types::settings::{ACCEPTS_DEAD_LETTERS, DEAD_LETTER_COPY, DEAD_LETTER_TOPIC, DEAD_LETTER_USER};
use wire::request::{ConfigScope, ResetGroup};

use super::policies::{alter, changes};
use super::settings::set;
use super::*;

fn group() -> GroupName {
    GroupName::new(b"g").unwrap()
}

fn of_group() -> ConfigScope {
    ConfigScope::Group(name("g"))
}

fn dead_letter_user(broker: &TestBroker) -> String {
    broker.node.ctx.meta.share_config(&group()).dead_letters.unwrap().user.to_string()
}

#[test]
fn upgraded_cluster_accepts_the_settings_once_it_is_finalized() {
    let mut broker = TestBroker::with(|config| config.machine_version_pin = Some(Version::FIRST));
    assert_eq!(broker.call(create("t")), Reply::DONE);
    broker.config.machine_version_pin = None;
    broker.restart();
    broker.advance(Duration::from_secs(5));
    let settings = changes(&[(ACCEPTS_DEAD_LETTERS, Some("true"))]);
    let requests = [
        alter("t", ACCEPTS_DEAD_LETTERS, "true"),
        set(of_group(), DEAD_LETTER_TOPIC, "t"),
        wire::Request::CreateTopicWith { topic: name("u"), keyspace_bits: 16, ranges: 1, settings }.into(),
    ];
    assert!(!broker.node.ctx.meta.has_share_groups());
    for request in requests.clone() {
        assert_eq!(broker.call(request), failed(Reason::UpgradePending));
    }
    assert_eq!(broker.call(alter("t", ACCEPTS_DEAD_LETTERS, "false")), Reply::DONE);

    assert_eq!(broker.call(wire::Request::FinalizeUpgrade), Reply::DONE);
    for request in requests {
        assert_eq!(broker.call(request), Reply::DONE);
    }
    assert!(broker.node.ctx.meta.config(broker.root_range().topic).accepts_dead_letters);
}

#[test]
fn only_a_restore_chooses_the_user_of_dead_letters() {
    let mut broker = TestBroker::new();
    let settings = changes(&[(DEAD_LETTER_TOPIC, Some("dead"))]);
    let step =
        wire::backup::Request::ConfigureGroup { group: "g".into(), settings, dead_letter_user: "ann".into() };
    let restore = Request::Wire(wire::Request::Backup(step));
    assert_eq!(broker.call_as(NO_PERMISSIONS, restore.clone()), failed(Reason::PermissionDenied));
    assert_eq!(broker.call(restore), Reply::DONE);
    assert_eq!(broker.call(set(of_group(), DEAD_LETTER_USER, "bob")), failed(Reason::InvalidSetting));
    assert_eq!(broker.call(set(of_group(), "share.delivery.count.limit", "3")), Reply::DONE);
    assert_eq!(dead_letter_user(&broker), "ann");

    let reply = broker.call(wire::Request::DescribeConfig { scope: ConfigScope::Cluster });
    let Reply::Ok(Payload::Policies(json)) = reply else { panic!("{reply:?}") };
    let json: serde_json::Value = serde_json::from_slice(&json).unwrap();
    assert_eq!(json["dead_letter_users"]["g"], "ann");
    assert!(json["groups"]["g"].get(DEAD_LETTER_USER).is_none());

    assert_eq!(broker.call(set(of_group(), DEAD_LETTER_COPY, "true")), Reply::DONE);
    let admin = user_with(Permissions { admin: true, ..Permissions::default() });
    assert_eq!(dead_letter_user(&broker), admin);
}

#[test]
fn native_client_can_delete_a_share_group_but_not_read_or_move_it() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(broker.call(produce("t", &["a"])), produced(1));
    let topic = broker.root_range().topic;
    let starts = [(0, 0)].into();
    let set = SetShareStarts { topic, group: group(), at: broker.wall, starts, is_reset: false };
    broker.apply_command(&Command::SetShareStarts(set));
    let cursor = broker.fetch_page(fetch("t")).cursor;
    assert_eq!(broker.call(commit("t", "g", &cursor)), failed(Reason::WrongGroupKind));
    assert_eq!(
        broker.call(Request::Fetch(Fetch { group: name("g"), ..fetch("t") })),
        failed(Reason::WrongGroupKind)
    );
    let stream = broker.send(Request::OpenStream(subscription(member("g", "m"), 10, 10)));
    broker.run_to_idle();
    assert_eq!(broker.ended_streams, [(stream, Reason::WrongGroupKind)]);
    let reset = ResetGroup {
        topic: name("t"),
        group: name("g"),
        cursor: Some(cursor.clone()),
        source_group: None,
        force: true,
        dry_run: false,
    };
    assert_eq!(broker.call(wire::Request::ResetGroup(reset)), failed(Reason::WrongGroupKind));
    assert_eq!(
        broker.call(wire::Request::DeleteGroup { topic: name("t"), group: name("g"), force: false }),
        Reply::DONE
    );
    // A deletion invalidates the earlier cursors, as it does for any group.
    let cursor = broker.fetch_page(fetch("t")).cursor;
    assert_eq!(broker.call(commit("t", "g", &cursor)), Reply::DONE);
}
