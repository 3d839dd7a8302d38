//! Measures clients against their quotas.
//!
//! A request of any size may start while its bucket is less than a burst ahead of the rate. Its cost then delays the
//! next one.

use std::time::Duration;

use types::Instant;
use types::collections::SortedMap;
use types::quota::{Client, Entity, Kind, Limit, Name};

const SECOND_NANOS: u64 = 1_000_000_000;
/// Clients choose their ids, so beyond this many buckets those with the smaller debts are forgotten.
const BUCKETS_MAX: usize = 8192;

/// Bytes per second from a node's environment, for the users without a live quota. 0 means no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ByteRates {
    pub default: u64,
    /// Replaces the default for these users.
    pub by_user: SortedMap<Box<str>, u64>,
}

impl ByteRates {
    #[must_use]
    pub fn limit(&self, client: &Client) -> Option<Limit> {
        let rate = *self.by_user.get(&*client.user).unwrap_or(&self.default);
        (rate > 0).then(|| Limit {
            rate: rate as f64,
            bucket: Entity { user: Some(Name::Exact(client.user.clone())), ..Entity::default() },
        })
    }
}

/// What clients have recently used of one kind of quota.
#[derive(Debug)]
pub struct Meter {
    burst_nanos: u64,
    debt_nanos_max: u64,
    buckets: SortedMap<Entity, Bucket>,
}

#[derive(Clone, Copy, Debug)]
struct Bucket {
    /// A change of the quota forgives the debt, so that raising it helps at once.
    rate: f64,
    /// When the rate will have covered all requests, in nanoseconds.
    paid_at: u64,
}

impl Meter {
    #[must_use]
    pub fn new(kind: Kind) -> Self {
        let burst_seconds = match kind {
            Kind::ProducedBytes | Kind::ConsumedBytes => 1,
            // Kafka's default windows.
            Kind::RequestTime | Kind::Connections => 10,
            Kind::Mutations => 11,
        };
        let burst_nanos = burst_seconds * SECOND_NANOS;
        // Measured time includes that of a stalled process, which is not the client's fault.
        let debt_nanos_max = if kind == Kind::RequestTime { 2 * burst_nanos } else { u64::MAX };
        Self { burst_nanos, debt_nanos_max, buckets: SortedMap::new() }
    }

    /// How long the next request must wait.
    #[must_use]
    pub fn delay(&self, limit: &Limit, now: Instant) -> Duration {
        Duration::from_nanos(self.debt_nanos(limit, now).saturating_sub(self.burst_nanos))
    }

    /// Counts `amount`, of which the limit allows its rate in each second.
    pub fn record(&mut self, limit: &Limit, amount: f64, now: Instant) {
        let cost = (amount * SECOND_NANOS as f64 / limit.rate) as u64;
        let debt = self.debt_nanos(limit, now).saturating_add(cost).min(self.debt_nanos_max);
        if self.buckets.len() >= BUCKETS_MAX {
            let mut times = Vec::from_iter(self.buckets.values().map(|bucket| bucket.paid_at));
            times.sort_unstable();
            let median = times[times.len() / 2];
            self.buckets.retain(|_, bucket| bucket.paid_at > median);
        }
        let bucket = Bucket { rate: limit.rate, paid_at: nanos(now).saturating_add(debt) };
        self.buckets.insert(limit.bucket.clone(), bucket);
    }

    fn debt_nanos(&self, limit: &Limit, now: Instant) -> u64 {
        let bucket = self.buckets.get(&limit.bucket).filter(|bucket| bucket.rate == limit.rate);
        bucket.map_or(0, |bucket| bucket.paid_at.saturating_sub(nanos(now)))
    }
}

fn nanos(at: Instant) -> u64 {
    at.0.saturating_mul(1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(user: &str, rate: u64) -> Limit {
        let rates = ByteRates { default: rate, ..ByteRates::default() };
        rates.limit(&Client { user: user.into(), id: "".into() }).unwrap()
    }

    #[test]
    fn bytes_beyond_one_second_delay_their_own_bucket_until_its_rate_changes() {
        let mut meter = Meter::new(Kind::ProducedBytes);
        // The second round shows that idle time earns no more than the burst.
        for now in [Instant(0), Instant(60_000_000)] {
            meter.record(&limit("any", 1000), 4000.0, now);
            meter.record(&limit("fast", 2000), 4000.0, now);
            let limits = [limit("any", 1000), limit("fast", 2000), limit("idle", 1000), limit("any", 1001)];
            assert_eq!(limits.map(|limit| meter.delay(&limit, now).as_millis()), [3000, 1000, 0, 0]);
            assert!(meter.delay(&limit("any", 1000), now.plus(Duration::from_secs(3))).is_zero());
        }
    }

    #[test]
    fn flood_of_names_is_bounded_and_clears_no_larger_debt() {
        let mut meter = Meter::new(Kind::ProducedBytes);
        meter.record(&limit("debtor", 1), 100.0, Instant(0));
        for number in 0..=BUCKETS_MAX {
            meter.record(&limit(&number.to_string(), 1), 10.0, Instant(0));
        }
        assert!(meter.buckets.len() <= BUCKETS_MAX);
        assert_eq!(meter.delay(&limit("debtor", 1), Instant(0)).as_secs(), 99);
    }
}
