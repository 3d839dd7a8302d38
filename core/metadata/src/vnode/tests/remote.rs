//! Attaching uploads, and evicting replicas.

use super::*;

pub(super) fn upload(round: u64, has_gaps: bool) -> Remote {
    let index = Span { part: 0, position: 0, len: 9 };
    Remote {
        upload: UploadName { random: 7, round },
        index,
        seed: segment(0),
        depth: 0,
        has_gaps,
        sharing: Default::default(),
    }
}

pub(super) fn attach(round: u64, expected: Option<Remote>, remote: Option<Remote>) -> Command {
    Command::AttachRemote(AttachRemote {
        round,
        range: ROOT,
        rows: [(segment(0).seq, RemoteChange { expected, remote })].into(),
    })
}

#[test]
fn row_always_keeps_a_complete_copy_that_no_sweep_can_have_deleted() {
    let mut vnode = vnode();
    let gaps = upload(4, true);
    let whole = upload(9, false);
    let rounds = [5, 2].map(|round| Command::BeginRound { round });
    for command in [register(0, 0)].iter().chain(&rounds) {
        run(&mut vnode, command);
    }
    assert_refused(&mut vnode, &attach(5, None, Some(whole)), Refusal::InvalidReplicaSet);
    run(&mut vnode, &seal(0, 5));
    assert_refused(&mut vnode, &attach(5, None, Some(upload(3, false))), Refusal::StaleUpload);
    assert_refused(&mut vnode, &attach(3, None, Some(whole)), Refusal::StaleUpload);
    let evicts = |vnode: &mut Vnode, remote| {
        run(vnode, &Command::EvictSegments { range: ROOT, rows: [(segment(0).seq, remote)].into() });
        vnode.segment(segment(0)).unwrap().is_evicted()
    };
    run(&mut vnode, &attach(5, None, Some(gaps)));
    assert!(!evicts(&mut vnode, gaps));
    assert_refused(&mut vnode, &attach(5, None, Some(whole)), Refusal::StaleRemote);
    run(&mut vnode, &attach(5, Some(gaps), Some(whole)));
    assert_eq!([upload(5, false), whole].map(|remote| evicts(&mut vnode, remote)), [false, true]);
    for remote in [None, Some(gaps)] {
        assert_refused(&mut vnode, &attach(5, Some(whole), remote), Refusal::InvalidReplicaSet);
    }
    let totals =
        TierTotals { remote_bytes: vnode.topic_totals(TOPIC).1, remote_rows: 1, ..TierTotals::default() };
    assert_eq!((vnode.tier_totals(TOPIC), vnode.restricted_to([]).round()), (totals, 5));
    assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()), Ok(vnode));
}
