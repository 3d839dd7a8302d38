//! Code probes, as in FoundationDB: counters on the rare branches that keep order or freshness.
//!
//! A passing seed says nothing about a branch that it did not reach. The simulator therefore lists every probe
//! with its count, and `make certify` fails on one that no seed reached. The node never reads a count, so probes
//! do not affect determinism. Without the `test-hooks` feature, they compile to nothing.

/// Counts that this line was reached, or that it was reached while a condition held.
///
/// The name is `module: situation`, in the present tense, and is unique. The condition has no side effects,
/// because only the simulator evaluates it.
macro_rules! probe {
    ($name:literal) => {
        $crate::probe::probe!($name, true)
    };
    ($name:literal, $condition:expr) => {{
        #[cfg(feature = "test-hooks")]
        {
            static PROBE: $crate::probe::Probe = $crate::probe::Probe::new($name);
            inventory::submit!($crate::probe::Registration(&PROBE));
            PROBE.count_if($condition);
        }
        // Keeps the condition type-checked, and its variables used.
        #[cfg(not(feature = "test-hooks"))]
        let _ = || -> bool { $condition };
    }};
}
pub(crate) use probe;

#[cfg(feature = "test-hooks")]
pub use counters::counts;
#[cfg(feature = "test-hooks")]
pub(crate) use counters::{Probe, Registration};

#[cfg(feature = "test-hooks")]
mod counters {
    use std::sync::atomic::{AtomicU64, Ordering};

    /// The name of every probe, in order, and how often the nodes in this process have reached it.
    #[must_use]
    pub fn counts() -> Vec<(&'static str, u64)> {
        let probes = inventory::iter::<Registration>.into_iter();
        let mut counts: Vec<_> = probes.map(|it| (it.0.name, it.0.count.load(Ordering::Relaxed))).collect();
        counts.sort_unstable();
        counts
    }

    pub(crate) struct Probe {
        name: &'static str,
        count: AtomicU64,
    }

    impl Probe {
        pub(crate) const fn new(name: &'static str) -> Self {
            Self { name, count: AtomicU64::new(0) }
        }

        pub(crate) fn count_if(&self, condition: bool) {
            if condition {
                self.count.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Lists a probe before `main` starts, so that one that is never reached appears with a count of zero.
    pub(crate) struct Registration(pub(crate) &'static Probe);

    inventory::collect!(Registration);
}
