//! The places at which a `latest` group began become its offsets.

use super::added_partitions::grow;
use super::kafka_offsets::{change, g, sent};
use super::range_removal::{apply, topic_at};
use super::*;
use crate::golden::assert_golden;

pub(super) fn commit_starts(partitions: u32) -> Command {
    let offsets = (0..partitions).map(|partition| (partition, 7)).collect();
    Command::CommitStarts { topic: TOPIC, group: g(), partitions, offsets }
}

#[test]
fn command_matches_golden_file() {
    assert_golden("vnode/golden/committed-starts.hex", [commit_starts(3).encode()]);
}

#[test]
fn start_fills_only_a_gap_among_offsets_and_yields_to_a_commit() {
    let offsets = |vnode: &Vnode| {
        assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()).as_ref(), Ok(vnode));
        checks::check_sizes(vnode);
        [0, 1, 2].map(|partition| vnode.committed_offset(TOPIC, &g(), partition).map(|it| it.offset))
    };
    let mut vnode = topic_at(Version::RELEASE_0_7, 4);
    apply(&mut vnode, grow(2));
    assert_eq!(run(&mut vnode, &commit_starts(2)), Reply::Refused(Refusal::NoSuchGroup));
    change(&mut vnode, 0, sent(3));
    apply(&mut vnode, grow(3));
    apply(&mut vnode, commit_starts(3));
    assert_eq!(offsets(&vnode), [Some(3), Some(7), None], "an added partition is read from its beginning");
    change(&mut vnode, 1, sent(2));
    apply(&mut vnode, commit_starts(3));
    assert_eq!(offsets(&vnode), [Some(3), Some(2), None]);
}
