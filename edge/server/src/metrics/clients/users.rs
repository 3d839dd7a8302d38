//! Series with a `user` label. The users beyond the cap share the label [`OTHER`].
//!
//! A user who starts a flood must get a name, however late. So a busy user takes over the label of a quiet one, whose
//! series end.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use prometheus::IntCounterVec;
use types::collections::SharedSort;
use wire::clients::{Row, Traffic};

use crate::metrics::Registrar;
use crate::metrics::topics::OTHER;

pub(super) const NAMED_MAX: usize = 100;

type Accessor = fn(&Traffic) -> u64;

#[rustfmt::skip]
const COUNTERS: [(&str, &str, Accessor); 6] = [
    ("malachi_user_requests_total", "Requests of the user's clients, on all protocols", |traffic| traffic.requests),
    ("malachi_user_errors_total", "Responses to the user's clients that contain an error", |traffic| traffic.errors),
    ("malachi_user_bytes_received_total", "Bytes received from the user's clients", |traffic| traffic.bytes_in),
    ("malachi_user_bytes_sent_total", "Bytes sent to the user's clients", |traffic| traffic.bytes_out),
    ("malachi_user_records_produced_total", "Records acknowledged to the user's producers", |traffic| traffic.records_in),
    ("malachi_user_records_consumed_total", "Records delivered to the user's consumers", |traffic| traffic.records_out),
];

#[derive(Debug)]
pub(super) struct UserSeries {
    counters: [IntCounterVec; COUNTERS.len()],
    throttled_seconds: IntCounterVec,
    /// Each named user's highest load in one interval. It halves in about three minutes.
    peaks: HashMap<Arc<str>, u64>,
}

impl UserSeries {
    pub(super) fn new(registrar: &Registrar<'_>) -> Self {
        let counters = COUNTERS.map(|(name, help, _)| registrar.fixed_counters(name, help, "user", &[OTHER]));
        let throttled_seconds = registrar.fixed_counters(
            "malachi_user_throttled_seconds_total",
            "Time in which a quota delayed any of the user's clients, sampled every 2 seconds",
            "user",
            &[OTHER],
        );
        Self { counters, throttled_seconds, peaks: HashMap::new() }
    }

    pub(super) fn record(&mut self, by_user: HashMap<Arc<str>, Traffic>) {
        for (user, peak) in &mut self.peaks {
            let load = by_user.get(user).map_or(0, Traffic::load);
            *peak = load.max(*peak - *peak / 128);
        }
        let mut users = Vec::from_iter(by_user);
        users.shared_sort_by_key(|(_, traffic)| Reverse(traffic.load()));
        for (user, traffic) in users {
            let label: &str = if self.try_name(&user, traffic.load()) { &user } else { OTHER };
            for (counter, (_, _, count)) in self.counters.iter().zip(COUNTERS) {
                counter.with_label_values(&[label]).inc_by(count(&traffic));
            }
        }
    }

    pub(super) fn record_throttling(&self, rows: &[Row], elapsed: Duration) {
        let mut labels = HashSet::new();
        for row in rows.iter().filter(|row| row.is_throttled) {
            let user = &*row.identity.user;
            labels.insert(if self.peaks.contains_key(user) { user } else { OTHER });
        }
        // A series must start at zero, or `rate` misses its first rise.
        for label in self.peaks.keys().map(|user| &**user).chain([OTHER]) {
            let seconds = if labels.contains(label) { elapsed.as_secs() } else { 0 };
            self.throttled_seconds.with_label_values(&[label]).inc_by(seconds);
        }
    }

    /// Returns whether the user has a label now.
    fn try_name(&mut self, user: &Arc<str>, load: u64) -> bool {
        if self.peaks.contains_key(user) {
            return true;
        }
        if load == 0 || user.is_empty() || &**user == OTHER {
            return false;
        }
        if self.peaks.len() >= NAMED_MAX {
            // The margin keeps similar users from taking turns.
            let quiet = self.peaks.iter().filter(|(_, peak)| **peak < load / 2);
            let quietest = quiet.min_by_key(|(_, peak)| **peak).map(|(name, _)| name.clone());
            let Some(quietest) = quietest else { return false };
            self.peaks.remove(&quietest);
            for counter in self.counters.iter().chain([&self.throttled_seconds]) {
                // It fails only if the series is absent already.
                _ = counter.remove_label_values(&[&*quietest]);
            }
        }
        self.peaks.insert(user.clone(), load);
        true
    }
}
