//! The hold that a Kafka consumer without a group puts on automatic splits and merges.

use types::quota::Client;

use super::range_removal::{apply, id, topic_at};
use super::*;
use crate::golden::assert_golden;

const ALLOW: Command = Command::AllowSplits { topic: TOPIC };

fn hold(client_id: &str) -> Command {
    Command::HoldSplits { topic: TOPIC, reader: Client { user: "ann".into(), id: client_id.into() } }
}

pub(super) fn commands() -> Vec<Command> {
    vec![hold("kcat"), ALLOW]
}

#[test]
fn commands_and_section_match_golden_file() {
    let mut vnode = topic_at(Version::RELEASE_0_7, 4);
    let mut encodings = Vec::new();
    for command in commands() {
        encodings.push(command.encode());
        apply(&mut vnode, command);
        let mut section = bytes::BytesMut::new();
        crate::vnode::table::put_table(&mut section, &vnode.tables.split_holds);
        encodings.push(section.freeze());
    }
    assert_golden("vnode/golden/split-holds.hex", encodings);
}

#[test]
fn hold_stops_only_automatic_changes_and_does_not_return_once_it_is_lifted() {
    let mut vnode = topic_at(Version::RELEASE_0_7, 4);
    apply(&mut vnode, Command::SplitByLoad { range: ROOT });
    for command in [ALLOW, hold("kcat"), hold("flink")] {
        apply(&mut vnode, command);
    }
    assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()).as_ref(), Ok(&vnode));
    assert_eq!(vnode.restricted_to([TOPIC]).splits_held_for(TOPIC).map(|it| &*it.id), Some("kcat"));
    for command in [Command::SplitByLoad { range: id(1) }, Command::MergeByLoad { a: id(1), b: id(2) }] {
        assert_eq!(run(&mut vnode, &command), Reply::Refused(Refusal::Pinned));
    }
    apply(&mut vnode, Command::SplitRange { range: id(2) });

    for command in [ALLOW, hold("kcat"), Command::SplitByLoad { range: id(1) }] {
        apply(&mut vnode, command);
    }
    assert!(!vnode.can_hold_splits(TOPIC));
}
