//! Cluster time under wrong, jumping and corrected clocks.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const TRUE_OFFSET: i64 = 1_700_000_000_000;
const MONTH: i64 = 30 * 86_400_000;

/// One node's view of a cluster. Clocks are given as their error in milliseconds.
#[derive(Default)]
struct Rig {
    clock: ClusterClock,
    now: Instant,
    reading: Reading,
}

impl Rig {
    fn new(node_count: usize) -> Self {
        let mut rig = Self::default();
        rig.clock.set_peers((1..).map(NodeId).take(node_count - 1));
        rig
    }

    fn time(&self, error: i64) -> WallTime {
        time_at(TRUE_OFFSET + error, self.now)
    }

    /// Advances time and samples `clocks`, the local one first. Returns the error of the cluster time and
    /// whether it is confirmed.
    fn after(&mut self, seconds: u64, clocks: &[i64]) -> (i64, bool) {
        self.now = self.now.plus(Duration::from_secs(seconds));
        for (node, error) in (1..).zip(&clocks[1..]) {
            let sample = ClockSample {
                probed_at: self.now,
                wall: self.time(*error),
                cluster_time: None,
                periods: Vec::new(),
            };
            self.clock.on_sample(self.now, NodeId(node), sample);
        }
        self.reading = self.clock.read(self.now, self.time(clocks[0]));
        (offset_of(self.reading.time, self.now) - TRUE_OFFSET, self.reading.is_confirmed)
    }

    fn age_ms(&self, at: WallTime) -> u64 {
        self.clock.history.age_ms(at, self.reading.time)
    }

    fn restart(&mut self) {
        let peers = self.clock.peers.take();
        self.clock = ClusterClock { peers, ..ClusterClock::new(self.clock.history.clone()) };
    }

    /// Restarts without a reboot of the machine.
    fn restart_measured(&mut self) {
        self.restart();
        self.clock.set_downtime(self.now, 0);
    }

    /// Takes a sample of `other`, with a right local clock.
    fn hear(&mut self, other: &Self) {
        self.now = other.now;
        self.clock.on_sample(self.now, NodeId(1), other.clock.sample(self.now, self.now));
        self.after(0, &[0]);
    }

    fn slow_dates(&self, at: WallTime) -> Option<RangeInclusive<WallTime>> {
        let status = ClockStatus { history: self.clock.history.clone(), ..ClockStatus::default() };
        status.slow_dates(at, self.reading.time)
    }

    fn finds(&self, dated: WallTime, at: WallTime) -> bool {
        dated >= at || self.slow_dates(at).is_some_and(|dates| dates.contains(&dated))
    }
}

#[test]
fn single_node_holds_until_its_clock_returns_or_the_jump_has_lasted() {
    for (jump, hold_seconds) in [(MONTH, 3600), (-MONTH, 60), (60_000, 60)] {
        let mut rig = Rig::new(1);
        assert_eq!(rig.after(1, &[0]), (0, true));
        assert_eq!(rig.after(0, &[jump]), (0, false));
        assert_eq!(rig.after(50, &[20]), (20, true));
        assert_eq!(rig.after(1, &[jump]), (0, false));
        assert_eq!(rig.after(hold_seconds - 1, &[jump]), (0, false));
        assert_eq!(rig.after(1, &[jump]), (jump, true));
    }
}

#[test]
fn single_node_that_starts_ahead_keeps_ages_and_follows_the_correction_at_once() {
    for restarts in [false, true] {
        let mut rig = Rig::new(1);
        rig.after(1, &[0]);
        let before = rig.reading.time;
        rig.restart();
        rig.after(0, &[MONTH]);
        assert_eq!((rig.after(7, &[MONTH]), rig.age_ms(before)), ((MONTH, true), 7000));
        if restarts {
            rig.restart();
        }
        assert_eq!(rig.after(0, &[0]), (0, true));
        let after = rig.reading.time;
        rig.after(2, &[0]);
        assert_eq!((rig.age_ms(before), rig.age_ms(after)), (9000, 2000));
    }
}

#[test]
fn long_downtime_counts_only_with_a_majority_and_running_time_always() {
    for (clocks, downtime, counted) in [(&[0][..], 60, 60), (&[0], 50_000, 0), (&[0; 3], 50_000, 50_000)] {
        let mut rig = Rig::new(clocks.len());
        let mut seals = Vec::new();
        for _ in 0..200 {
            rig.restart();
            rig.after(downtime, clocks);
            rig.after(1000, clocks);
            seals.push(rig.reading.time);
        }
        assert_eq!(rig.age_ms(seals[189]), 10 * (1000 + counted) * 1000);
        assert!(rig.clock.history.steps.len() <= 64);
    }
}

#[test]
fn majority_that_ran_behind_between_two_restarts_keeps_ages() {
    let mut rig = Rig::new(3);
    let times = [0, -MONTH, 0].map(|error| {
        rig.restart();
        rig.after(1, &[error; 3]);
        rig.reading.time
    });
    assert!(rig.age_ms(times[1]) <= 2000);
}

#[test]
fn seek_allows_for_a_slow_clock_from_before_a_restart() {
    let mut rig = Rig::new(3);
    rig.after(1, &[-MONTH; 3]);
    let dated = rig.reading.time;
    let true_time = rig.time(0);
    rig.restart();
    rig.after(600, &[-MONTH; 3]);
    assert_eq!(rig.after(600, &[0; 3]), (0, true));
    let dates = rig.clock.take_status().and_then(|status| status.slow_dates(true_time, rig.reading.time));
    assert_eq!(dates.map(|dates| *dates.start()), Some(dated));
}

#[test]
fn status_tells_how_far_the_agreeing_clocks_differ() {
    for (clocks, lead_ms, lag_ms) in
        [([3000, 0, 0], 3000, 0), ([0, -4000, 0], 0, 4000), ([MONTH, 0, 0], 0, 0), ([0, -MONTH, 0], 0, 0)]
    {
        let mut rig = Rig::new(3);
        rig.after(1, &clocks);
        assert_eq!(rig.clock.take_status().map(|status| status.margins), Some(Margins { lead_ms, lag_ms }));
        rig.after(1, &clocks);
        assert_eq!(rig.clock.take_status(), None);
    }
}

#[test]
fn seek_allows_for_any_number_of_corrections() {
    let mut status = ClockStatus::default();
    let mut now = WallTime(0);
    let mut records = Vec::new();
    for error_ms in [10_000, 86_400_000, 600_000].into_iter().cycle().take(100) {
        let dated = WallTime(now.0 + 3_600_000);
        now = WallTime(dated.0 + error_ms);
        status.history.step(dated, now);
        records.push((dated, now));
    }
    assert_eq!(status.history.periods.len(), 24);
    for (dated, true_time) in records {
        assert!(status.slow_dates(true_time, now).is_some_and(|dates| dates.contains(&dated)), "{dated:?}");
    }
    assert_eq!(status.slow_dates(WallTime(now.0 + 1), now), None);
}

#[test]
fn seek_allows_for_a_correction_in_stages() {
    let mut rig = Rig::new(3);
    let mut records = Vec::new();
    for error in [-900_000, -600_000, -300_000] {
        for seconds in [1, 3600] {
            rig.after(seconds, &[error; 3]);
            records.push((rig.reading.time, rig.time(0)));
        }
    }
    assert_eq!(rig.after(1, &[0; 3]), (0, true));
    let status = ClockStatus { history: rig.clock.history.clone(), ..ClockStatus::default() };
    let now = rig.reading.time;
    for (dated, true_time) in records {
        assert!(status.slow_dates(true_time, now).is_some_and(|dates| dates.contains(&dated)), "{dated:?}");
    }
    assert_eq!(status.slow_dates(WallTime(now.0 + 1), now), None);
}

#[test]
fn measured_downtime_and_an_undone_jump_move_no_seek() {
    let mut rig = Rig::new(1);
    rig.after(1, &[0]);
    let dated = rig.reading.time;
    for error in [0, MONTH, 0] {
        rig.restart_measured();
        rig.after(1000, &[error]);
    }
    assert_eq!((rig.slow_dates(dated), rig.age_ms(dated)), (None, 3_000_000));
}

#[test]
fn correction_outlasts_a_reboot_with_a_wrong_clock() {
    for error in [MONTH, -MONTH] {
        let mut rig = Rig::new(3);
        rig.after(1, &[-600_000; 3]);
        let dated = rig.reading.time;
        let true_time = rig.time(0);
        rig.after(1, &[0; 3]);
        rig.restart();
        rig.after(100, &[error; 3]);
        rig.after(100, &[0; 3]);
        assert!(rig.finds(dated, true_time), "{error}");
    }
}

#[test]
fn stopped_node_counts_a_missed_step_once() {
    for restart in [Rig::restart, Rig::restart_measured] {
        let mut witness = Rig::new(3);
        let mut stopped = Rig::new(3);
        witness.after(1, &[-60_000; 3]);
        stopped.after(1, &[-60_000; 3]);
        let dated = stopped.reading.time;
        let true_time = stopped.time(0);
        restart(&mut stopped);
        witness.after(1000, &[0; 3]);
        stopped.hear(&witness);
        assert_eq!(stopped.slow_dates(true_time).map(|dates| *dates.start()), Some(dated));
        assert_eq!(stopped.age_ms(dated), 1_000_000);
    }
}

#[test]
fn periods_of_a_peer_with_another_time_are_ignored() {
    let mut wrong = Rig::new(3);
    wrong.after(1, &[-2 * MONTH; 3]);
    wrong.after(1, &[-MONTH; 3]);
    let mut rig = Rig::new(3);
    rig.after(1, &[0; 3]);
    rig.hear(&wrong);
    assert!(rig.clock.history.periods.is_empty());
}

#[test]
fn small_steps_add_up_to_a_jump() {
    let mut rig = Rig::new(1);
    assert_eq!([0, 3000, 6000].map(|error| rig.after(1, &[error])), [(0, true), (3000, true), (0, false)]);
}

#[test]
fn two_nodes_hold_for_as_long_as_they_disagree() {
    let mut rig = Rig::new(2);
    assert_eq!(rig.after(1, &[-MONTH, 0]), (0, false), "a tie at startup goes to the later clock");
    assert_eq!(rig.after(1, &[0, 0]), (0, true));
    for clocks in [[MONTH, 0], [MONTH, 0], [-MONTH, 0], [0, MONTH], [0, -MONTH]] {
        assert_eq!(rig.after(86_400, &clocks), (0, false));
    }
    assert_eq!(rig.after(1, &[0, 0]), (0, true));
}

#[test]
fn survivors_of_a_large_zone_keep_the_confirmed_time_but_cannot_move_it() {
    let mut rig = Rig::new(8);
    assert_eq!(rig.after(1, &[0; 4]), (0, false), "no majority has confirmed it yet");
    assert_eq!(rig.after(1, &[0; 8]), (0, true));
    assert_eq!(rig.after(60, &[0; 4]), (0, true));
    assert_eq!(rig.after(60, &[0, 0, 0, MONTH]), (0, false));
    assert_eq!(rig.after(60, &[MONTH; 4]), (0, false));
    assert_eq!(rig.after(60, &[0; 4]), (0, true));
    assert_eq!(rig.after(60, &[0]), (0, false));
}

#[test]
fn survivor_holds_if_a_peer_has_followed_a_correction_that_it_has_missed() {
    let mut rig = Rig::new(5);
    let mut peer = Rig::new(5);
    assert_eq!(rig.after(1, &[MONTH; 5]), (MONTH, true));
    assert_eq!(peer.after(60, &[MONTH, 0, 0, 0]), (0, true));
    rig.now = peer.now;
    rig.clock.on_sample(rig.now, NodeId(1), peer.clock.sample(peer.now, rig.now));
    assert_eq!(rig.after(0, &[MONTH]), (MONTH, false));
}

#[test]
fn correction_of_a_majority_is_followed_and_keeps_ages() {
    let mut rig = Rig::new(3);
    assert_eq!(rig.after(1, &[-MONTH; 3]), (-MONTH, true));
    let before = rig.reading.time;
    assert_eq!(rig.after(7, &[-MONTH, 0, 0]), (0, true));
    let after = rig.reading.time;
    rig.after(2, &[0; 3]);
    assert_eq!((rig.age_ms(before), rig.age_ms(after)), (9000, 2000));
}

#[test]
fn starting_node_adopts_a_confirmed_time_but_does_not_count_it_as_a_vote() {
    let mut peer = Rig::new(3);
    peer.after(1, &[0; 3]);
    for error in [MONTH, -MONTH] {
        let mut rig = Rig::default();
        assert_eq!(rig.after(1, &[error]), (error, false));
        rig.clock.on_sample(rig.now, NodeId(1), peer.clock.sample(peer.now, rig.now));
        assert_eq!(rig.after(0, &[error]), (0, false));
        rig.clock.set_peers([NodeId(1), NodeId(2)]);
        assert_eq!(rig.after(0, &[error]), (0, false));
        let sample = rig.clock.sample(rig.now, rig.now);
        assert_eq!((sample.wall, sample.cluster_time), (rig.time(error), None));
        assert_eq!(rig.after(1, &[error, 0, 0]), (0, true));
        assert_eq!((rig.reading.skew_ms, rig.clock.history.steps.len()), (error, 0));
    }
}

#[test]
fn expired_delayed_and_unregistered_samples_do_not_vote() {
    let mut rig = Rig::new(3);
    assert_eq!(rig.after(1, &[0, 0]), (0, true));
    assert_eq!(rig.after(11, &[0]), (0, false));
    for (node, second, votes) in [(1, 9, false), (1, 13, false), (7, 12, false), (1, 11, true)] {
        let probed_at = Instant(second * 1_000_000);
        let sample = ClockSample { probed_at, wall: rig.time(0), cluster_time: None, periods: Vec::new() };
        rig.clock.on_sample(rig.now, NodeId(node), sample);
        assert_eq!(rig.after(0, &[0]), (0, votes));
    }
}

fn clock_error() -> impl Strategy<Value = i64> {
    prop_oneof![Just(MONTH), -12_000..12_000_i64, -TRUE_OFFSET..i64::MAX - 2 * TRUE_OFFSET]
}

proptest! {
    #[test]
    fn no_sequence_of_steps_hides_a_record_on_any_node(
        rounds in vec((1..5000_u64, -500..500_i64, any::<bool>()), 1..100),
        earlier_ms in 0..10_000_000_u64,
    ) {
        let mut witness = Rig::new(3);
        let mut records = Vec::new();
        for (seconds, error, restarts) in rounds {
            if restarts {
                witness.restart_measured();
            }
            for _ in 0..2 {
                witness.after(seconds, &[error * 10_000; 3]);
                records.push((witness.reading.time, witness.time(0)));
            }
        }
        witness.after(1, &[0; 3]);
        let mut joined = Rig::new(3);
        joined.hear(&witness);
        let adopted = joined.clock.history.clone();
        joined.hear(&witness);
        prop_assert_eq!(&joined.clock.history, &adopted);
        for rig in [&witness, &joined] {
            let now = rig.reading.time;
            for &(dated, true_time) in &records {
                prop_assert!(rig.finds(dated, true_time));
                prop_assert!(rig.finds(dated, WallTime(true_time.0 - earlier_ms)));
                prop_assert!(rig.age_ms(dated) <= now.0 - true_time.0);
            }
            prop_assert_eq!(rig.slow_dates(WallTime(now.0 + 1)), None);
        }
    }

    #[test]
    fn minority_cannot_move_the_time(
        node_count in 3..8_usize,
        first_wrong in 0..8_usize,
        rounds in vec((0..20_u64, vec(clock_error(), 3), 1..12_usize), 1..30),
    ) {
        let mut rig = Rig::new(node_count);
        let mut clocks = vec![0; node_count];
        rig.after(1, &clocks);
        for (seconds, errors, reachable) in rounds {
            for (index, error) in errors.into_iter().take((node_count - 1) / 2).enumerate() {
                clocks[(first_wrong + index) % node_count] = error;
            }
            let (error, confirmed) = rig.after(seconds, &clocks[..reachable.min(node_count)]);
            prop_assert!(error.unsigned_abs() <= 2 * TOLERANCE_MS);
            prop_assert!(confirmed || reachable < node_count);
        }
    }

    #[test]
    fn no_sequence_of_jumps_ages_a_segment(
        node_count in 1..4_usize,
        rounds in vec((0..5000_u64, vec(-2..3_i64, 3), any::<bool>()), 1..30),
    ) {
        let mut rig = Rig::new(node_count);
        let mut seals = Vec::new();
        for (seconds, months, restarts) in rounds {
            if restarts && node_count == 1 {
                rig.restart();
            }
            let clocks: Vec<i64> = months[..node_count].iter().map(|months| months * MONTH).collect();
            rig.after(seconds, &clocks);
            seals.push((rig.now, rig.reading.time));
            for (instant, time) in &seals {
                prop_assert!(Duration::from_millis(rig.age_ms(*time)) <= rig.now.since(*instant));
            }
        }
    }
}

#[test]
fn peers_are_probed_rarely_until_a_clock_disagrees() {
    const PEERS: usize = 99;
    let mut rig = Rig::new(PEERS + 1);
    let due = |rig: &Rig| rig.clock.peers_to_probe(rig.now, (1..).map(NodeId).take(PEERS));
    assert_eq!(due(&rig).len(), PEERS);
    rig.after(1, &[0; PEERS + 1]);
    // The probes of one second, if the peers' clocks are off by `error`.
    let probe = |rig: &mut Rig, error: i64| {
        assert_eq!(rig.after(1, &[0]), (0, true));
        let nodes = due(rig);
        for node in &nodes {
            let wall = rig.time(error);
            let sample = ClockSample { probed_at: rig.now, wall, cluster_time: None, periods: Vec::new() };
            rig.clock.on_sample(rig.now, *node, sample);
        }
        nodes.len()
    };
    let total: usize = (0..60).map(|_| probe(&mut rig, 0)).sum();
    assert!(total <= 10 * PEERS + 60, "{total}");
    rig.after(0, &[MONTH]);
    assert_eq!(due(&rig).len(), PEERS, "the local clock has jumped");
    rig.after(0, &[0; PEERS + 1]);
    assert_eq!(probe(&mut rig, MONTH), 1);
    assert_eq!(due(&rig).len(), PEERS, "a peer's clock has jumped");
}
