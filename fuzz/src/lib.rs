//! Coverage-guided fuzz targets. `make fuzz` runs them under libFuzzer, and `make test` runs their seeds.
//!
//! Each target checks a property of the result, besides the absence of panics.

#![allow(clippy::unwrap_used, reason = "a panic is how a fuzz target reports a failure")]

mod connection;
mod cursor;
mod kafka_batch;
mod kafka_connection;
mod kafka_request;
mod peer_handshake;
mod schema_record;
mod segment_recovery;

#[allow(dead_code, reason = "the broker's tests use more of it")]
#[path = "../../core/broker/src/tests/disk.rs"]
mod memory_disk;

/// One fuzz target.
pub struct Target {
    pub name: &'static str,
    /// Runs one input, and returns whether the code under test accepted it.
    pub run: fn(&[u8]) -> bool,
    /// Valid inputs for the fuzzer to start from.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

pub const TARGETS: &[Target] = &[
    Target { name: "connection", run: connection::run, seeds: connection::seeds },
    Target { name: "cursor", run: cursor::run, seeds: cursor::seeds },
    Target { name: "kafka-batch", run: kafka_batch::run, seeds: kafka_batch::seeds },
    Target { name: "kafka-connection", run: kafka_connection::run, seeds: kafka_connection::seeds },
    Target { name: "kafka-request", run: kafka_request::run, seeds: kafka_connection::frames },
    Target { name: "peer-handshake", run: peer_handshake::run, seeds: peer_handshake::seeds },
    Target { name: "schema-record", run: schema_record::run, seeds: schema_record::seeds },
    Target { name: "segment-recovery", run: segment_recovery::run, seeds: segment_recovery::seeds },
];

fn from_hex(hex: &str) -> Option<Vec<u8>> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok()).collect()
}

/// A target whose seeds are rejected would fuzz only the first check.
#[test]
fn seeds_are_accepted() {
    for target in TARGETS {
        for (index, seed) in (target.seeds)().iter().enumerate() {
            assert!((target.run)(seed), "seed {index} of {}", target.name);
        }
    }
}
