//! Shared drill infrastructure: configuration, seeded randomness and polling.
//!
//! A drill starts a cluster ([`rig`]) and clients that track acknowledgements ([`load`]). It injects
//! faults one at a time and waits for recovery after each. At the end it verifies every record and every
//! on-disk replica ([`replicas`]). Any violation panics.

mod cgroup;
pub(crate) mod chaos;
pub(crate) mod checker;
pub(crate) mod config;
pub(crate) mod disks;
pub(crate) mod kafka;
pub(crate) mod load;
pub(crate) mod metadata;
pub(crate) mod overload;
pub(crate) mod replicas;
pub(crate) mod report;
pub(crate) mod restore;
pub(crate) mod rig;
pub(crate) mod soak;
pub(crate) mod storage;
pub(crate) mod tier;
pub(crate) mod upgrade;

use std::io::Write as _;
use std::time::{Duration, Instant};

/// Drill settings, read from the environment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DrillConfig {
    /// Determines the fault sequence. Process timing remains nondeterministic.
    pub(crate) seed: u64,
    /// Minimum time spent injecting faults.
    pub(crate) duration: Duration,
}

impl DrillConfig {
    pub(crate) fn from_env() -> Self {
        let seed = env_number("DRILL_SEED").unwrap_or_else(|| u64::from(std::process::id()));
        let duration = Duration::from_secs(env_number("DRILL_SECONDS").unwrap_or(90));
        Self { seed, duration }
    }
}

/// The `malachi` binary to run instead of the one that was built with the tests.
fn binary() -> Option<String> {
    std::env::var("DRILL_BINARY").ok().filter(|path| !path.is_empty())
}

fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// Writes a line to standard error, bypassing the test harness's capture.
pub(crate) fn log(text: &str) {
    drop(writeln!(std::io::stderr(), "{text}"));
}

/// A seeded SplitMix64 generator.
#[derive(Clone, Debug)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number in `0..bound`. `bound` must be nonzero.
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.next() % bound as u64).unwrap()
    }

    /// Returns a duration of `min..=max` milliseconds.
    pub(crate) fn between(&mut self, min: u64, max: u64) -> Duration {
        Duration::from_millis(min + self.next() % (max - min + 1))
    }

    pub(crate) fn shuffle<T>(&mut self, items: &mut [T]) {
        for index in (1..items.len()).rev() {
            items.swap(index, self.below(index + 1));
        }
    }
}

/// Polls until `problem` returns `None`. Returns the elapsed time, or the last problem on timeout.
pub(crate) fn wait_until_clear(
    timeout: Duration,
    mut problem: impl FnMut() -> Option<String>,
) -> Result<Duration, String> {
    let began = Instant::now();
    while let Some(found) = problem() {
        if began.elapsed() > timeout {
            return Err(found);
        }
        // Polling adds load to the cluster.
        std::thread::park_timeout(Duration::from_millis(50));
    }
    Ok(began.elapsed())
}

/// Blocks the current thread for `duration`.
pub(crate) fn pause_for(duration: Duration) {
    let deadline = Instant::now() + duration;
    while let Some(remaining) =
        deadline.checked_duration_since(Instant::now()).filter(|remaining| !remaining.is_zero())
    {
        std::thread::park_timeout(remaining);
    }
}
