//! Fault-injection drills with real clients and three brokers in separate network namespaces.
//!
//! `make test` injects each kind of fault once. `make drill-chaos` and `make drill-storage` continue with
//! random faults until `DRILL_SECONDS` have passed.

use crate::drill::{DrillConfig, chaos, storage};

#[test]
#[ignore = "needs netns"]
fn nothing_acknowledged_is_lost_under_process_and_network_faults() {
    chaos::run(DrillConfig::from_env());
}

#[test]
#[ignore = "needs netns, tmpfs"]
fn nothing_acknowledged_is_lost_under_storage_faults() {
    storage::run(DrillConfig::from_env());
}
