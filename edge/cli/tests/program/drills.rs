//! Fault-injection drills with real clients and brokers in separate network namespaces.
//!
//! `make test` injects each kind of fault once. `make drill-chaos`, `make drill-storage` and
//! `make drill-disks` continue with random faults until `DRILL_SECONDS` have passed.

use crate::drill::{DrillConfig, chaos, config, disks, storage, upgrade};

#[test]
#[ignore = "needs netns"]
fn nothing_acknowledged_is_lost_under_process_and_network_faults() {
    chaos::run(DrillConfig::from_env());
}

#[test]
#[ignore = "needs netns"]
fn nothing_acknowledged_is_lost_under_configuration_changes() {
    config::run(DrillConfig::from_env());
}

#[test]
#[ignore = "needs netns, python"]
fn nothing_acknowledged_is_lost_under_an_upgrade() {
    upgrade::run(DrillConfig::from_env());
}

#[test]
#[ignore = "needs netns, tmpfs"]
fn nothing_acknowledged_is_lost_under_storage_faults() {
    storage::run(DrillConfig::from_env());
}

#[test]
#[ignore = "needs netns, ext4"]
fn nothing_acknowledged_is_lost_under_power_cuts_and_disk_failures() {
    disks::run(DrillConfig::from_env());
}

#[test]
#[ignore = "needs netns, java, python"]
fn nothing_acknowledged_is_lost_under_faults_with_kafka_clients() {
    crate::drill::kafka::run(DrillConfig::from_env());
}

#[test]
#[ignore = "needs minio"]
fn nothing_acknowledged_is_lost_under_backup_and_restore() {
    crate::drill::restore::run(DrillConfig::from_env());
}

#[test]
#[ignore = "needs minio, ext4"]
fn nothing_acknowledged_is_lost_under_tiering() {
    crate::drill::tier::run(DrillConfig::from_env());
}

#[test]
#[ignore = "needs minio"]
fn nothing_acknowledged_is_lost_under_bucket_protections() {
    crate::drill::tier::run_with_protections();
}

#[test]
#[ignore = "needs netns, minio, python"]
fn nothing_acknowledged_is_lost_under_a_soak() {
    crate::drill::soak::run(DrillConfig::from_env());
}

#[test]
fn a_well_behaved_client_is_served_under_overload() {
    crate::drill::overload::run();
}
