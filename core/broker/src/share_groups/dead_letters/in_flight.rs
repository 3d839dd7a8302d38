//! Bounds the memory of a node's dead letters, from before their records are read until their append ends.
//!
//! Jobs get their bytes in order of arrival, so that small batches cannot starve a large one. A job that waits holds
//! none.

use std::collections::VecDeque;

use crate::runtime::tags::JobTag;
use crate::share_groups::{Env, Job};

/// Only a single dead letter exceeds this, and is then alone.
const BYTES_MAX: usize = 16 * 1024 * 1024;

#[derive(Debug, Default)]
pub(super) struct InFlight {
    bytes: usize,
    waiting: VecDeque<Waiter>,
}

#[derive(Debug)]
struct Waiter {
    tag: JobTag,
    bytes: usize,
}

impl InFlight {
    /// Counts the first waiter's bytes, if there is room for them.
    fn admit_next(&mut self) -> Option<JobTag> {
        let first = self.waiting.front()?;
        if self.bytes > 0 && self.bytes + first.bytes > BYTES_MAX {
            return None;
        }
        self.bytes += first.bytes;
        self.waiting.pop_front().map(|waiter| waiter.tag)
    }
}

/// Waits for `bytes`, which the job must [`release`] before it reserves again.
pub(super) async fn reserve(job: &Job, bytes: usize) {
    job.wait::<()>(move |env, tag| {
        env.share.dead_letters.in_flight.waiting.push_back(Waiter { tag, bytes });
        wake(env);
    })
    .await;
}

pub(super) async fn release(job: &Job, bytes: usize) {
    job.with_env(move |env| {
        env.share.dead_letters.in_flight.bytes -= bytes;
        wake(env);
    })
    .await;
}

fn wake(env: &mut Env<'_>) {
    while let Some(tag) = env.share.dead_letters.in_flight.admit_next() {
        env.deps.ctx.rt.complete_job(tag, ());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted(in_flight: &mut InFlight) -> Vec<u64> {
        std::iter::from_fn(|| in_flight.admit_next()).map(|tag| tag.0).collect()
    }

    #[test]
    fn larger_dead_letter_is_alone_and_is_not_overtaken() {
        let sizes = [BYTES_MAX - 1, 1, 1, BYTES_MAX + 1, 1];
        let waiting = (0..).zip(sizes).map(|(tag, bytes)| Waiter { tag: JobTag(tag), bytes }).collect();
        let mut in_flight = InFlight { bytes: 0, waiting };
        assert_eq!(admitted(&mut in_flight), [0, 1]);
        in_flight.bytes -= BYTES_MAX;
        assert_eq!(admitted(&mut in_flight), [2]);
        in_flight.bytes -= 1;
        assert_eq!(admitted(&mut in_flight), [3]);
        in_flight.bytes -= BYTES_MAX + 1;
        assert_eq!(admitted(&mut in_flight), [4]);
    }
}
