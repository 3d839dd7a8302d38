//! Unit tests for the sealer, plus a seeded model with a primary, two competing sealers, crashes and disk
//! faults.

use proptest::prelude::*;

use super::*;

fn node(index: usize) -> NodeId {
    NodeId(index as u128)
}

fn ends_at(end: u64) -> FenceReply {
    fenced(end, Health::Open)
}

fn fenced(end: u64, health: Health) -> FenceReply {
    FenceReply::Fenced(status(end, health))
}

fn status(end: u64, health: Health) -> ReplicaStatus {
    ReplicaStatus { end: Offset(end), bytes: end * 10, epoch: Epoch(2), health }
}

fn sealer(n: usize) -> QuorumSealer {
    let mut sealer = QuorumSealer::new(Offset(0), (0..n).map(node).collect(), Epoch(2));
    assert_eq!(sealer.start().len(), n);
    sealer
}

/// Feeds one reply each from replicas 0, 1, ... and returns the last actions.
fn actions_after(n: usize, replies: &[FenceReply]) -> Vec<SealAction> {
    let mut sealer = sealer(n);
    let mut last = Vec::new();
    for (replica, reply) in replies.iter().enumerate() {
        last = sealer.on_reply(sealer.round(), node(replica), *reply);
        if *reply == FenceReply::Missing {
            assert_eq!(last, [SealAction::Create { node: node(replica), epoch: Epoch(2) }]);
            last = sealer.on_reply(sealer.round(), node(replica), FenceReply::Created);
        }
    }
    last
}

fn end_of(actions: &[SealAction]) -> Option<u64> {
    match actions {
        [SealAction::Commit(decision)] => Some(decision.end.0),
        _ => None,
    }
}

fn gave_up(actions: &[SealAction]) -> bool {
    matches!(actions, [SealAction::GiveUp(_)])
}

#[test]
fn waits_for_exactly_a_seal_quorum() {
    assert_eq!(actions_after(3, &[ends_at(7)]), []);
    assert_eq!(end_of(&actions_after(3, &[ends_at(7), ends_at(7)])), Some(7));
    assert_eq!(
        end_of(&actions_after(2, &[ends_at(7)])),
        Some(7),
        "with two replicas, every acknowledged record is on both"
    );
    assert_eq!(actions_after(5, &[ends_at(7), ends_at(7)]), []);
    assert_eq!(end_of(&actions_after(5, &[ends_at(7), ends_at(7), ends_at(7)])), Some(7));
    assert_eq!(end_of(&actions_after(1, &[ends_at(7)])), Some(7));
}

#[test]
fn wait_for_all_waits_until_stopped() {
    let started = || {
        let mut sealer = sealer(3).wait_for_all();
        assert_eq!(sealer.start().len(), 3);
        let round = sealer.round();
        // Replica 0 was silently truncated and replica 1 was lagging.
        assert!(sealer.on_reply(round, node(0), fenced(5, Health::Open)).is_empty());
        assert!(sealer.on_reply(round, node(1), fenced(5, Health::Open)).is_empty());
        sealer
    };
    let mut sealer = started();
    let round = sealer.round();
    let actions = sealer.on_reply(round, node(2), fenced(9, Health::Open));
    assert!(
        actions.iter().any(|action| matches!(action, SealAction::Backfill { end: Offset(9), .. })),
        "{actions:?}"
    );
    let mut sealer = started();
    let round = sealer.round();
    assert_eq!(end_of(&sealer.on_reply(round, node(2), FenceReply::NoReply)), Some(5));
    assert_eq!(end_of(&started().stop_waiting()), Some(5));
}

#[test]
fn torn_replica_counts_only_once_all_have_replied() {
    let torn = FenceReply::Torn(status(7, Health::Open));
    assert_eq!(actions_after(3, &[torn, ends_at(7)]), []);
    assert!(gave_up(&actions_after(3, &[torn, ends_at(7), FenceReply::NoReply])));
    assert_eq!(end_of(&actions_after(3, &[torn, ends_at(7), FenceReply::Unreadable])), Some(7));
    assert_eq!(end_of(&actions_after(5, &[torn, ends_at(7), ends_at(7), ends_at(7)])), Some(7));
}

#[test]
fn torn_tail_is_lossy_if_it_forms_a_quorum_with_an_absent_or_lost_replica() {
    let torn = FenceReply::Torn(status(7, Health::Open));
    let intact = ends_at(7);
    let is_lossy = |replies: &[FenceReply]| {
        let mut sealer = sealer(replies.len()).wait_for_all();
        let mut last = Vec::new();
        sealer.accept_loss();
        for (replica, reply) in replies.iter().enumerate() {
            last = sealer.on_reply(1, node(replica), *reply);
        }
        decision_of(&last).is_lossy
    };
    for gone in [FenceReply::NoReply, FenceReply::Unreadable, fenced(0, Health::Rebuilding)] {
        assert!(is_lossy(&[torn, gone]));
        assert!(is_lossy(&[torn, intact, gone]));
        assert!(is_lossy(&[torn, torn, gone]));
        assert!(is_lossy(&[torn, intact, intact, gone, gone]));
        assert!(!is_lossy(&[torn, intact, intact, intact, gone]));
    }
    assert!(!is_lossy(&[torn, torn, intact]));
    assert!(!is_lossy(&[torn, intact, FenceReply::Torn(status(7, Health::Damaged))]));
    // Two full volumes force an end below the longest replica.
    let full = status(5, Health::Stopped);
    assert!(is_lossy(&[FenceReply::Torn(full), FenceReply::Fenced(full), intact]));
}

#[test]
fn torn_replica_is_backfilled_and_fenced_again_before_any_wait() {
    let after_backfill = |reply| {
        let mut sealer = sealer(3);
        let _ = sealer.on_reply(1, node(0), FenceReply::Torn(status(5, Health::Open)));
        let actions = sealer.on_reply(1, node(1), ends_at(7));
        let [SealAction::Backfill { round, .. }] = actions[..] else { panic!("{actions:?}") };
        let fences = sealer.on_backfilled(round, node(0), BackfillResult::Complete(status(7, Health::Open)));
        assert_eq!(fences, [0, 1, 2].map(|at| SealAction::Fence { node: node(at), epoch: Epoch(2) }));
        let _ = sealer.on_reply(2, node(2), FenceReply::NoReply);
        let _ = sealer.on_reply(2, node(1), ends_at(7));
        sealer.on_reply(2, node(0), reply)
    };
    assert!(!decision_of(&after_backfill(ends_at(7))).is_lossy);
    assert!(gave_up(&after_backfill(FenceReply::Torn(status(7, Health::Open)))));
}

#[test]
fn power_loss_that_tears_every_replica_is_no_data_loss() {
    for n in 1..=5 {
        let mut sealer = sealer(n);
        let mut last = Vec::new();
        for replica in 0..n {
            last = sealer.on_reply(1, node(replica), FenceReply::Torn(status(7, Health::Open)));
        }
        assert!(matches!(&last[..], [SealAction::Commit(decision)] if !decision.is_lossy), "{last:?}");
        assert!(sealer.passed_over().is_empty());
    }
}

#[test]
fn unresponsive_or_corrupt_replicas_do_not_count() {
    for reply in [
        FenceReply::NoReply,
        FenceReply::Unreadable,
        fenced(9, Health::Damaged),
        fenced(9, Health::OutOfService),
    ] {
        assert!(gave_up(&actions_after(3, &[reply, ends_at(7), FenceReply::NoReply])));
        assert_eq!(end_of(&actions_after(3, &[reply, ends_at(7), ends_at(7)])), Some(7));
    }
}

#[test]
fn lagging_replicas_are_backfilled_before_commit() {
    let mut sealer = sealer(3);
    assert_eq!(sealer.on_reply(1, node(1), ends_at(5)), []);
    let actions = sealer.on_reply(1, node(2), ends_at(8));
    let [SealAction::Backfill { from, to, at, end, epoch: Epoch(2), round }] = actions[..] else {
        panic!("{actions:?}")
    };
    assert_eq!((from, to, at, end), (node(2), node(1), Offset(5), Offset(8)));
    assert_eq!(
        sealer.on_reply(1, node(0), super::tests::ends_at(9)),
        [],
        "a late reply does not change the end"
    );
    let actions = sealer.on_backfilled(round, node(1), BackfillResult::Complete(status(8, Health::Open)));
    let [SealAction::Commit(decision)] = &actions[..] else { panic!("{actions:?}") };
    let replicas = vec![node(1), node(2), node(0)];
    assert_eq!(*decision, SealDecision { end: Offset(8), bytes: 80, replicas, complete: 2, is_lossy: false });
}

#[test]
fn remaining_quorum_decides_after_source_fails() {
    let mut sealer = sealer(3);
    let _ = sealer.on_reply(1, node(1), ends_at(5));
    let actions = sealer.on_reply(1, node(2), ends_at(8));
    let [SealAction::Backfill { round, .. }] = actions[..] else { panic!("{actions:?}") };
    assert_eq!(
        sealer.on_backfilled(round, node(1), BackfillResult::SourceFailed),
        [],
        "the primary may still reply"
    );
    assert_eq!(end_of(&sealer.on_reply(1, node(0), ends_at(5))), Some(5));
    assert_eq!(sealer.on_backfilled(round, node(1), BackfillResult::SourceFailed), []);
}

#[test]
fn higher_epoch_is_adopted_and_all_replicas_are_refenced() {
    let mut sealer = sealer(3);
    let _ = sealer.on_reply(1, node(0), ends_at(5));
    let actions = sealer.on_reply(1, node(1), FenceReply::Refused { epoch: Epoch(6) });
    assert_eq!(actions.len(), 3);
    assert!(actions.iter().all(|action| matches!(action, SealAction::Fence { epoch: Epoch(6), .. })));
    assert_eq!(sealer.on_reply(1, node(2), ends_at(5)), [], "a reply from the previous round is ignored");
    assert_eq!(sealer.on_reply(2, node(2), ends_at(5)), []);
    assert_eq!(end_of(&sealer.on_reply(2, node(1), ends_at(5))), Some(5));
}

#[test]
fn deleted_replica_does_not_count_as_empty() {
    // Replica 2 may have formed a quorum with replica 0, whatever replica 1 holds.
    for deleted in [FenceReply::Unreadable, fenced(0, Health::Rebuilding)] {
        for other in [0, 5] {
            assert!(gave_up(&actions_after(3, &[FenceReply::NoReply, ends_at(other), deleted])));
            assert!(gave_up(&actions_after(3, &[fenced(9, Health::OutOfService), ends_at(other), deleted])));
        }
    }
    // A failing device may recover and reveal more records.
    assert!(gave_up(&actions_after(
        3,
        &[ends_at(6), fenced(4, Health::OutOfService), FenceReply::Unreadable]
    )));
    // A replica that never existed acknowledged nothing.
    let backfills = actions_after(3, &[FenceReply::NoReply, ends_at(5), FenceReply::Missing]);
    assert!(matches!(backfills[..], [SealAction::Backfill { end: Offset(5), .. }]), "{backfills:?}");
}

fn decision_of(actions: &[SealAction]) -> &SealDecision {
    match actions {
        [SealAction::Commit(decision)] => decision,
        other => panic!("{other:?}"),
    }
}

#[test]
fn corruption_below_a_known_end_neither_loses_offsets_nor_blocks_the_seal() {
    let corrupt = |end| FenceReply::CorruptWithin(status(end, Health::Damaged));
    let mut sealer = sealer(3);
    let _ = sealer.on_reply(1, node(0), corrupt(9));
    let _ = sealer.on_reply(1, node(1), corrupt(7));
    let backfills = sealer.on_reply(1, node(2), ends_at(2));
    let [SealAction::Backfill { round, .. }] = backfills[..] else { panic!("{backfills:?}") };
    let actions = sealer.on_backfilled(round, node(2), BackfillResult::SourceFailed);
    assert_eq!((decision_of(&actions).end, decision_of(&actions).is_lossy), (Offset(9), false));
}

#[test]
fn last_resort_seals_at_highest_surviving_offset() {
    // One replica is intact, but the other two may have committed records without it.
    let actions = actions_after(3, &[ends_at(5), FenceReply::Unreadable, FenceReply::Unreadable]);
    let decision = decision_of(&actions);
    assert_eq!((decision.end, decision.complete, decision.is_lossy), (Offset(5), 1, true));
    // All replicas are corrupt, so the longest readable prefix wins.
    let actions = actions_after(
        3,
        &[fenced(4, Health::Damaged), fenced(7, Health::Damaged), fenced(2, Health::Damaged)],
    );
    let decision = decision_of(&actions);
    assert_eq!((decision.end, decision.replicas[0], decision.is_lossy), (Offset(7), node(1), true));
    // A rebuilding replica is backfilled from a corrupt one's readable prefix.
    let mut sealer = sealer(3);
    let _ = sealer.on_reply(1, node(0), fenced(4, Health::Damaged));
    let _ = sealer.on_reply(1, node(1), fenced(0, Health::Rebuilding));
    let backfills = sealer.on_reply(1, node(2), FenceReply::Unreadable);
    let [SealAction::Backfill { from, to, round, .. }] = backfills[..] else { panic!("{backfills:?}") };
    assert_eq!((from, to), (node(0), node(1)));
    let actions =
        sealer.on_backfilled(round, node(1), BackfillResult::Complete(status(4, Health::Rebuilding)));
    assert_eq!((decision_of(&actions).end, decision_of(&actions).is_lossy), (Offset(4), true));
    // Fewer than a quorum lost data, so no acknowledged record can be missing.
    let actions = actions_after(
        5,
        &[ends_at(5), ends_at(5), FenceReply::Unreadable, fenced(9, Health::Damaged), ends_at(5)],
    );
    assert!(!decision_of(&actions).is_lossy);
    let actions = actions_after(2, &[FenceReply::Unreadable, fenced(3, Health::Damaged)]);
    assert_eq!((decision_of(&actions).end, decision_of(&actions).is_lossy), (Offset(3), true));
}

#[test]
fn unwritten_segment_is_sealed_empty() {
    assert_eq!(end_of(&actions_after(3, &[FenceReply::NoReply, ends_at(0), FenceReply::Missing])), Some(0));
    assert_eq!(
        end_of(&actions_after(3, &[FenceReply::NoReply, FenceReply::Missing, FenceReply::Missing])),
        Some(0)
    );
    assert!(gave_up(&actions_after(3, &[FenceReply::NoReply, FenceReply::NoReply, FenceReply::Missing])));
    assert_eq!(
        end_of(&actions_after(2, &[FenceReply::NoReply, FenceReply::Missing])),
        Some(0),
        "an acknowledged record would be on both replicas"
    );
    assert!(
        gave_up(&actions_after(2, &[FenceReply::NoReply, FenceReply::Unreadable])),
        "a manually deleted replica does not count"
    );
}

#[test]
fn unwritable_replica_does_not_count_toward_higher_end() {
    assert!(gave_up(&actions_after(3, &[fenced(5, Health::Sealed), ends_at(8), FenceReply::NoReply])));
    assert!(gave_up(&actions_after(3, &[fenced(5, Health::Stopped), ends_at(8), FenceReply::NoReply])));
    assert_eq!(end_of(&actions_after(3, &[fenced(8, Health::Stopped), ends_at(8)])), Some(8));
}

#[test]
fn two_full_volumes_seal_at_highest_possibly_acked_offset() {
    let full = |end| fenced(end, Health::Stopped);
    assert_eq!(end_of(&actions_after(3, &[ends_at(8), full(5), full(5)])), Some(5));
    assert_eq!(end_of(&actions_after(3, &[ends_at(8), full(4), full(6)])), Some(6));
}

/// The on-disk state of one replica.
#[derive(Clone, Copy, Debug)]
struct Disk {
    end: u64,
    epoch: u64,
    rebuilding: bool,
    sealed: bool,
    quarantined: bool,
}

impl Disk {
    fn status(&self) -> ReplicaStatus {
        let health = match (self.quarantined, self.sealed, self.rebuilding) {
            (true, _, _) => Health::Damaged,
            (_, true, _) => Health::Sealed,
            (_, _, true) => Health::Rebuilding,
            (false, false, false) => Health::Open,
        };
        ReplicaStatus { end: Offset(self.end), bytes: self.end * 10, epoch: Epoch(self.epoch), health }
    }

    fn try_append(&mut self, epoch: u64, at: u64) -> bool {
        let accepted = !self.quarantined && !self.sealed && epoch >= self.epoch && at == self.end;
        self.end += u64::from(accepted);
        accepted
    }
}

/// A model segment. Node 0 is the primary and keeps appending for as long as it can.
struct World {
    random: u64,
    disks: Vec<Option<Disk>>,
    /// Whether each replica has ever existed.
    created: Vec<bool>,
    up: Vec<bool>,
    /// Exclusive end of the offsets that the primary has assigned.
    appended_end: u64,
    matched: Vec<u64>,
    /// Number of replicas lost to corruption or manual deletion.
    lost: usize,
    sealers: [(QuorumSealer, Vec<SealAction>); 2],
    recorded: Option<u64>,
}

impl World {
    fn new(n: usize, seed: u64) -> Self {
        let disk = Disk { end: 0, epoch: 1, rebuilding: false, sealed: false, quarantined: false };
        let sealer = || (QuorumSealer::new(Offset(0), (0..n).map(node).collect(), Epoch(2)), Vec::new());
        let world = Self {
            random: seed,
            disks: vec![Some(disk); n],
            created: vec![true; n],
            up: vec![true; n],
            appended_end: 0,
            matched: vec![0; n],
            lost: 0,
            sealers: [sealer(), sealer()],
            recorded: None,
        };
        let mut world = world;
        // Some followers were unreachable when the segment was created.
        for replica in 1..n {
            if world.one_in(8) {
                world.disks[replica] = None;
                world.created[replica] = false;
            }
        }
        world
    }

    fn random_below(&mut self, below: usize) -> usize {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.random >> 33).unwrap() % below
    }

    fn one_in(&mut self, n: usize) -> bool {
        self.random_below(n) == 0
    }

    fn n(&self) -> usize {
        self.disks.len()
    }

    fn acknowledged(&self) -> u64 {
        quorum::committed(&self.matched.iter().copied().map(Some).collect::<Vec<_>>()).unwrap()
    }

    fn check(&self) {
        if let Some(end) = self.recorded {
            assert!(
                self.acknowledged() <= end,
                "acknowledged up to {}, sealed at {end}",
                self.acknowledged()
            );
        }
    }

    /// The primary sends one record to a random replica, possibly its own. The acknowledgement may be lost.
    fn replicate(&mut self) {
        let replica = self.random_below(self.n());
        if !self.up[0] || !self.up[replica] {
            return;
        }
        if replica == 0 && self.one_in(2) {
            self.appended_end += 1;
        }
        let Some(disk) = &mut self.disks[replica] else { return };
        if disk.end < self.appended_end && !disk.rebuilding {
            let at = disk.end;
            let accepted = disk.try_append(1, at);
            let end = disk.end;
            if accepted && !self.one_in(4) {
                self.matched[replica] = self.matched[replica].max(end);
            }
        }
        self.check();
    }

    fn fault(&mut self) {
        let replica = self.random_below(self.n());
        let may_lose = self.lost < self.n() - quorum::seal_count(self.n());
        match self.random_below(8) {
            // A restarted primary never appends again.
            0..=2 => self.up[replica] = !self.up[replica] && (replica != 0 || self.recorded.is_some()),
            3 => self.up[replica] = true,
            4 if may_lose => {
                if let Some(disk) =
                    self.disks[replica].as_mut().filter(|disk| !disk.quarantined && !disk.rebuilding)
                {
                    disk.quarantined = true;
                    self.lost += 1;
                }
            }
            5.. if may_lose && self.disks[replica].is_some_and(|disk| !disk.quarantined) => {
                self.disks[replica] = None;
                self.lost += 1;
                // The node detects the deletion on restart, which also stops a primary.
                self.up[replica] = replica != 0;
            }
            _ => {}
        }
    }

    /// Performs one pending action of a sealer, or restarts the sealer.
    fn seal(&mut self, sealer: usize) {
        if self.sealers[sealer].1.is_empty() || self.one_in(40) {
            if self.one_in(3) {
                let replicas = (0..self.n()).map(node).collect();
                self.sealers[sealer].0 = QuorumSealer::new(Offset(0), replicas, Epoch(2));
            }
            self.sealers[sealer].1 = self.sealers[sealer].0.start();
            return;
        }
        let next = self.random_below(self.sealers[sealer].1.len());
        let action = self.sealers[sealer].1.swap_remove(next);
        let more = self.perform(sealer, action);
        self.sealers[sealer].1.extend(more);
    }

    fn perform(&mut self, sealer: usize, action: SealAction) -> Vec<SealAction> {
        let index_of = |node: NodeId| usize::try_from(node.0).unwrap();
        let round = self.sealers[sealer].0.round();
        let drop_reply = self.one_in(20);
        match action {
            SealAction::Fence { node, epoch } => {
                let reply = match &mut self.disks[index_of(node)] {
                    _ if !self.up[index_of(node)] => FenceReply::NoReply,
                    None if self.created[index_of(node)] => FenceReply::Unreadable,
                    None => FenceReply::Missing,
                    Some(disk) if epoch.0 < disk.epoch => FenceReply::Refused { epoch: Epoch(disk.epoch) },
                    Some(disk) => {
                        disk.epoch = epoch.0;
                        FenceReply::Fenced(disk.status())
                    }
                };
                self.sealers[sealer].0.on_reply(
                    round,
                    node,
                    if drop_reply { FenceReply::NoReply } else { reply },
                )
            }
            SealAction::Create { node, epoch } => {
                let disk = &mut self.disks[index_of(node)];
                let reply = match disk {
                    _ if !self.up[index_of(node)] => FenceReply::NoReply,
                    Some(_) => FenceReply::Exists,
                    None => {
                        let created = Disk {
                            end: 0,
                            epoch: epoch.0,
                            rebuilding: false,
                            sealed: false,
                            quarantined: false,
                        };
                        *disk = Some(created);
                        self.created[index_of(node)] = true;
                        FenceReply::Created
                    }
                };
                self.sealers[sealer].0.on_reply(
                    round,
                    node,
                    if drop_reply { FenceReply::NoReply } else { reply },
                )
            }
            SealAction::Backfill { from, to, end, epoch, round, .. } => {
                let result = self.backfill(index_of(from), index_of(to), end.0, epoch.0);
                self.sealers[sealer].0.on_backfilled(round, to, result)
            }
            SealAction::Commit(decision) => {
                self.record(&decision);
                Vec::new()
            }
            SealAction::GiveUp(_) => Vec::new(),
        }
    }

    fn backfill(&mut self, from: usize, to: usize, end: u64, epoch: u64) -> BackfillResult {
        loop {
            let source = self.disks[from].filter(|disk| self.up[from] && !disk.quarantined);
            let fails = self.one_in(12);
            let stops = self.one_in(12);
            let Some(disk) = self.disks[to].as_mut().filter(|_| self.up[to] && !fails) else {
                return BackfillResult::TargetFailed;
            };
            if disk.end >= end {
                return BackfillResult::Complete(disk.status());
            }
            if disk.epoch > epoch {
                return BackfillResult::Refused { epoch: Epoch(disk.epoch) };
            }
            if stops || source.is_none_or(|source| source.end <= disk.end) {
                return BackfillResult::SourceFailed;
            }
            let at = disk.end;
            if !disk.try_append(epoch, at) {
                return BackfillResult::TargetFailed;
            }
        }
    }

    fn record(&mut self, decision: &SealDecision) {
        if self.recorded.is_none() {
            let end = decision.end.0;
            let complete =
                self.disks.iter().flatten().filter(|disk| !disk.quarantined && disk.end >= end).count();
            let lost_since = self.lost;
            assert!(!decision.is_lossy, "fewer than a quorum were lost");
            assert!(
                complete + lost_since >= quorum::seal_count(self.n()),
                "only {complete} replicas reach {end}"
            );
            self.recorded = Some(end);
        }
        self.check();
        // Replicas truncate to the sealed end when they learn of it.
        let end = self.recorded.unwrap_or_default();
        for disk in self.disks.iter_mut().flatten().filter(|disk| disk.end >= end && !disk.quarantined) {
            (disk.end, disk.sealed, disk.rebuilding) = (end, true, false);
        }
    }

    fn run(&mut self) {
        for _ in 0..300 {
            match self.random_below(10) {
                0..=4 => self.replicate(),
                5 => self.fault(),
                6 | 7 => self.seal(0),
                _ => self.seal(1),
            }
        }
        // Liveness: once faults stop, the segment must get sealed.
        self.up = vec![true; self.n()];
        for _ in 0..4000 {
            if self.recorded.is_some() {
                return;
            }
            let sealer = self.random_below(2);
            self.seal(sealer);
        }
        let healthy =
            self.disks.iter().flatten().filter(|disk| !disk.quarantined && !disk.rebuilding).count();
        assert!(healthy < quorum::seal_count(self.n()), "the segment was never sealed: {:?}", self.disks);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3000, ..ProptestConfig::default() })]

    /// INV-15 to INV-17 and INV-19: every acknowledged record is, and stays, below the sealed end.
    #[test]
    fn seal_covers_all_acknowledged_records(n in 1_usize..6, seed in any::<u64>()) {
        World::new(n, seed).run();
    }
}
