//! What all worlds share: the virtual clock with its event queue, the options, and how a run is reported.
//!
//! A world implements [`Simulation`], declares its counters with `summary!`, and gets a row in
//! [`WORLDS`](crate::WORLDS).

mod clock;
pub mod shrink;

use std::fmt;
use std::ops::Index;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::invariants::Violation;

pub(crate) use clock::Clock;

#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Print every event to stderr.
    pub verbose: bool,
    /// Restricts the duration and the fault kinds, in the worlds that support it.
    pub scope: shrink::RunScope,
    /// Gives a cluster world a location.
    pub is_tiered: bool,
    /// Adds a client that asks for cuts as `backup create` does. It needs `is_tiered` and transactions.
    pub requests_cuts: bool,
}

pub type Outcome = Result<Report, Failure>;

/// A world runs its workload under faults, then stops them and checks that everything recovers.
pub(crate) trait Simulation: Sized {
    fn simulate(&mut self) -> Result<(), Violation>;

    fn report(&self) -> Report;

    fn run(mut self) -> Outcome {
        self.run_script(Self::simulate)
    }

    /// Runs `script` instead. A panic in the code under test fails only this run.
    fn run_script(&mut self, script: impl FnOnce(&mut Self) -> Result<(), Violation>) -> Outcome {
        let result = catch_unwind(AssertUnwindSafe(|| script(self)));
        match result.unwrap_or_else(|_| Err(Violation::new("PANIC", "an assertion failed, see above"))) {
            Ok(()) => Ok(self.report()),
            Err(violation) => Err(Failure { micros: self.report().micros, violation }),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Virtual time of the violation.
    pub micros: u64,
    pub violation: Violation,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (after {} ms)", self.violation, self.micros / 1000)
    }
}

/// What one or more runs of a world did. Index it by a counter's name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub(crate) counters: Vec<(&'static str, u64)>,
    /// Virtual time.
    pub micros: u64,
    /// A digest of everything that happened.
    pub trace: u64,
}

impl Report {
    /// Adds another run of the same world. A counter named `*_max` keeps the larger value.
    pub fn add(&mut self, other: Self) {
        for (index, (name, value)) in other.counters.into_iter().enumerate() {
            match self.counters.get_mut(index) {
                Some((_, total)) if name.ends_with("_max") => *total = value.max(*total),
                Some((_, total)) => *total += value,
                None => self.counters.push((name, value)),
            }
        }
        self.micros += other.micros;
        self.trace = self.trace.rotate_left(1) ^ other.trace;
    }
}

impl Index<&str> for Report {
    type Output = u64;

    fn index(&self, name: &str) -> &u64 {
        &self.counters.iter().find(|(other, _)| *other == name).expect("the world has this counter").1
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, value) in self.counters.iter().filter(|(_, value)| *value > 0) {
            write!(f, "{name} {value}, ")?;
        }
        write!(f, "{:.1} virtual hours, trace {:016x}", self.micros as f64 / 3.6e9, self.trace)
    }
}

/// Declares a world's `Summary`, with one `u64` counter per name.
macro_rules! summary {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Clone, Copy, Debug, Default)]
        pub(crate) struct Summary {
            $($(#[$doc])* $name: u64,)*
        }

        impl Summary {
            fn counters(self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name)),*]
            }
        }
    };
}
pub(crate) use summary;

/// Hashes the variant, structure and numbers of an enum value for the trace hash.
///
/// Letters are left out, so renaming a type or field does not change any trace hash.
pub(crate) fn digest_values(value: &impl fmt::Debug) -> u64 {
    let mut text = format!("{:?}{value:?}", std::mem::discriminant(value));
    text.retain(|c| !c.is_ascii_alphabetic() && c != '_');
    u64::from(crc32fast::hash(text.as_bytes()))
}
