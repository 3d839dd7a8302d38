//! A member's read-ahead: how much credit the broker gets for the records that the application takes.
//!
//! The broker counts credit in records. An adaptive window therefore starts small, which bounds the memory
//! for large records, and what a slow member drops at a hand-over.

const INITIAL_RECORDS: u32 = 100;
const RECORDS_MAX: u32 = 4000;
const BYTES_MAX: u64 = 32 * 1024 * 1024;

#[derive(Debug, Default)]
pub(super) struct Window {
    /// Buffered records, plus the credit that the broker has or is owed.
    size: u32,
    /// Credit that the broker has not confirmed yet.
    owed: u32,
    is_adaptive: bool,
    /// Whether the application has had to wait since it last took records.
    was_starved: bool,
}

impl Window {
    /// `remaining` is the number of records that the application still wants.
    pub(super) fn new(fixed: Option<u32>, remaining: u64) -> Self {
        let size = at_most(fixed.unwrap_or(INITIAL_RECORDS), remaining);
        Self { size, is_adaptive: fixed.is_none(), ..Self::default() }
    }

    pub(super) fn size(&self) -> u32 {
        self.size
    }

    pub(super) fn owed(&self) -> u32 {
        self.owed
    }

    pub(super) fn on_starved(&mut self) {
        self.was_starved = true;
    }

    /// Replaces `count` records of `bytes` in total that have left the buffer, but never beyond `remaining`.
    pub(super) fn release(&mut self, count: u32, bytes: usize, remaining: u64) {
        let mut target = self.size;
        if self.is_adaptive {
            let growth = if std::mem::take(&mut self.was_starved) { count } else { 0 };
            let fitting = BYTES_MAX * u64::from(count) / bytes.max(1) as u64;
            target = at_most((target + growth).min(RECORDS_MAX), fitting.max(1));
        }
        let kept = self.size.saturating_sub(count);
        self.size = at_most(target, remaining).max(kept);
        self.owed = self.owed.saturating_add(self.size - kept);
    }

    pub(super) fn on_acked(&mut self, credit: u32) {
        self.owed -= credit;
    }
}

pub(super) fn at_most(count: u32, limit: u64) -> u32 {
    u32::try_from(limit).map_or(count, |limit| count.min(limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_follows_the_application_and_the_record_size() {
        let settled = |fixed, is_fast, record_bytes: usize| {
            let mut window = Window::new(fixed, u64::MAX);
            for _ in 0..1000 {
                window.was_starved = is_fast;
                window.release(10, 10 * record_bytes, u64::MAX);
            }
            window.size()
        };
        assert_eq!(settled(None, true, 100), 4000);
        assert_eq!(settled(None, false, 100), 100);
        assert_eq!(settled(None, true, 1 << 20), 32);
        assert_eq!(settled(Some(50), true, 100), 50);
    }
}
