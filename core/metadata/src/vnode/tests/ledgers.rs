//! The ledgers of ranges with Kafka transactions.

use types::ProducerId;
use types::transaction::Aborted;

use super::*;

const ABORTED: Aborted = Aborted { producer: ProducerId(7), first: Offset(1), marker: Offset(3) };

fn advance(from: u64, through: u64) -> Command {
    let mut to = Ledger { through: Offset(through), ..Ledger::default() };
    to.aborts.insert(ABORTED);
    Command::AdvanceLedger(AdvanceLedger { range: ROOT, from: Offset(from), to })
}

/// A sealed segment of 5 records, which the ledger has yet to pass.
fn with_ledger() -> Vnode {
    let mut vnode = vnode();
    let open = Command::OpenLedger { range: ROOT };
    assert_refused(&mut vnode, &open, Refusal::Sealed);
    for command in
        [Command::MakeFixed { topic: TOPIC, by: by_ann() }, register(0, 0), open.clone(), seal(0, 5), open]
    {
        assert!(!matches!(run(&mut vnode, &command), Reply::Refused(_)));
    }
    vnode
}

#[test]
fn markers_can_always_follow_their_records() {
    let mut vnode = with_ledger();
    let topic = TOPIC;
    for command in [Command::MakeElastic { topic }, Command::SealTopic { topic }] {
        assert_refused(&mut vnode, &command, Refusal::Transactional);
    }
}

#[test]
fn segment_stays_until_the_ledger_has_passed_it_and_takes_its_aborts_along() {
    let mut vnode = with_ledger();
    let delete = Command::DeleteSegment { segment: segment(0) };
    assert_refused(&mut vnode, &delete, Refusal::LedgerBehind);
    assert_refused(&mut vnode, &advance(1, 5), Refusal::OffsetMismatch);
    assert_refused(&mut vnode, &advance(0, 6), Refusal::OffsetMismatch);
    run(&mut vnode, &advance(0, 5));
    let covers = |(producer, at)| vnode.ledger(ROOT).unwrap().aborts.covers(ProducerId(producer), Offset(at));
    assert_eq!([(7, 0), (7, 1), (7, 2), (7, 3), (6, 2)].map(covers), [false, true, true, false, false]);
    assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()).unwrap(), vnode);
    run(&mut vnode, &delete);
    assert_eq!(vnode.stored(TOPIC).unwrap().ledgers.abort_count(), 0);
}

#[test]
fn aborts_are_found_and_expire_by_their_markers() {
    let aborted =
        |producer, marker| Aborted { producer: ProducerId(producer), marker: Offset(marker), ..ABORTED };
    let all = [aborted(9, 2), aborted(8, 4), aborted(7, 5)];
    let mut to = Ledger { through: Offset(5), ..Ledger::default() };
    for abort in all {
        to.aborts.insert(abort);
    }
    assert_eq!(Vec::from_iter(to.aborts.ended_in(Offset(2)..Offset(5))), [all[0], all[1]]);
    assert_eq!(Vec::from_iter(to.aborts.ended_in(Offset(3)..Offset(9))), [all[1], all[2]]);

    let mut vnode = with_ledger();
    run(&mut vnode, &Command::AdvanceLedger(AdvanceLedger { range: ROOT, from: Offset(0), to }));
    run(&mut vnode, &Command::DeleteSegment { segment: segment(0) });
    assert_eq!(Vec::from_iter(vnode.ledger(ROOT).unwrap().aborts.iter()), [all[2]]);
    assert_eq!(
        Vnode::decode_snapshot(vnode.encode_snapshot()).unwrap(),
        vnode,
        "decoding rebuilds the index"
    );
}

#[test]
fn restore_keeps_the_aborts_or_has_a_shortened_range_scanned() {
    let mut vnode = with_ledger();
    run(&mut vnode, &advance(0, 5));
    run(&mut vnode, &Command::BeginDeletion { topic: TOPIC, purges: false });
    let export = Export { tables: vnode.tables.copy_topic(TOPIC) };
    for (length, expected) in [(5, vnode.ledger(ROOT)), (2, Some(&Ledger::default()))] {
        let mut row = vnode.segment(segment(0)).unwrap().clone();
        let SegmentState::Sealed(sealed) = &mut row.state else { panic!() };
        sealed.length = length;
        let restored =
            Export::decode(export.encode_restored(TOPIC, None, &[(segment(0), row)].into())).unwrap();
        assert_eq!((restored.tables.ledger(ROOT), restored.topic().1.life), (expected, Life::Open));
    }
}

#[test]
fn provisional_ledger_stays_only_if_it_hides_records_or_a_primary_uses_it() {
    let empty = |from, through| {
        let to = Ledger { through: Offset(through), ..Ledger::default() };
        Command::AdvanceLedger(AdvanceLedger { range: ROOT, from: Offset(from), to })
    };
    let mut to = Ledger { through: Offset(1), ..Ledger::default() };
    to.aborts.insert_unscanned(Offset(0)..Offset(1));
    let lost = Command::AdvanceLedger(AdvanceLedger { range: ROOT, from: Offset(0), to });
    for (commands, expected) in [
        ([empty(0, 1), empty(1, 5)], None),
        ([empty(0, 1), advance(1, 5)], Some(None)),
        ([Command::OpenLedger { range: ROOT }, empty(0, 5)], Some(None)),
        ([lost, empty(1, 5)], Some(Some(Offset(5)))),
    ] {
        let mut vnode = vnode();
        for command in [register(0, 0), seal(0, 5)] {
            run(&mut vnode, &command);
        }
        vnode.recover_ledger(ROOT, Offset(0), Some(Offset(5)), WallTime(7));
        assert_eq!(vnode.ledger(ROOT), None, "an elastic topic");
        vnode.tables.make_fixed(TOPIC, by_ann()).unwrap();
        vnode.recover_ledger(ROOT, Offset(0), Some(Offset(5)), WallTime(7));
        commands.iter().for_each(|command| assert!(!matches!(run(&mut vnode, command), Reply::Refused(_))));
        assert_eq!(vnode.ledger(ROOT).map(|it| it.provisional_end), expected);
        assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()).unwrap(), vnode);
    }
}

#[test]
fn backup_that_predates_its_mark_and_ledger_is_scanned_after_a_restore() {
    let mut vnode = vnode();
    run(&mut vnode, &register(0, 0));
    let mut export = Export { tables: vnode.tables.copy_topic(TOPIC) };
    export.recover_ledger(ROOT, WallTime(7));
    run(&mut vnode, &seal(0, 5));
    let segments = [(segment(0), vnode.segment(segment(0)).unwrap().clone())].into();
    let restored = Export::decode(export.encode_restored(TOPIC, None, &segments)).unwrap();
    assert_eq!(restored.tables.ledger(ROOT), Some(&Ledger::default()));
    assert!(restored.topic().1.is_fixed());
}
