//! Unmodified Kafka clients against a real broker. `make test-kafka` runs their own, much longer suites.
//!
//! The scenarios are in `scenarios.py` and `Scenarios.java`. Each runs in the broker's directory, with the
//! Kafka address in `BOOTSTRAP`, and in `MALACHI` the binary that it uses as the native client.

pub(crate) mod install;
mod ordered_queue;

use std::process::Command;

use crate::process::node::{Node, wait_converged};
use crate::process::{Fixture, ports};
use crate::security::authentication::kafka_port::with_kafka;
use crate::shell::{assert_ok, text};

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/program/kafka_clients");

/// Runs `client` against a new broker, and stops that.
fn run(fixture: Fixture, client: &mut Command) -> Fixture {
    let [port] = ports::allocate();
    let fixture = fixture
        .with("MALACHI_KAFKA_PORT", &port.to_string())
        .with("MALACHI_KAFKA_GROUP_INITIAL_DELAY_MS", "0");
    let mut broker = fixture.start();
    broker.allow_log(" split under a ");
    broker.allow_log("exceeds a split threshold");
    broker.allow_log("refused a Kafka producer");
    broker.allow_log("out of range because of retention");
    run_against(&fixture, port, client);
    drop(broker);
    fixture
}

fn run_against(fixture: &Fixture, port: u16, client: &mut Command) {
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("MALACHI_")) {
        client.env_remove(name);
    }
    let output = client
        .current_dir(&fixture.dir)
        .env("BOOTSTRAP", format!("{}:{port}", fixture.host))
        .env("MALACHI", env!("CARGO_BIN_EXE_malachi"))
        .env("BROKER_LOG", fixture.output_path())
        .env("MALACHI_PROFILE", "none")
        .env("MALACHI_HOST", &fixture.host)
        .env("MALACHI_PORT", fixture.port.to_string())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
}

fn python(fixture: Fixture, name: &str) -> Fixture {
    run(fixture, &mut scenario(name))
}

fn scenario(name: &str) -> Command {
    let mut python = install::python();
    // Isolated mode ignores `PYTHONOPTIMIZE`, which would remove the assertions.
    python.args(["-I", &format!("{SOURCES}/scenarios.py"), name]);
    python
}

/// A broker that demands TLS and a login. Its CA is in `ca.pem`.
fn secured() -> Fixture {
    let fixture = Fixture::new();
    let mut init = fixture.command(&["cert", "init", "--dir", ".", "n1=127.0.0.1"]);
    assert_ok(&init.current_dir(&fixture.dir).output().unwrap());
    let dir = fixture.dir.path().display().to_string();
    fixture
        .with("MALACHI_ENABLE_TLS", "true")
        .with("MALACHI_TLS_CERTFILE", &format!("{dir}/n1.pem"))
        .with("MALACHI_TLS_KEYFILE", &format!("{dir}/n1-key.pem"))
        .with("MALACHI_KAFKA_ANONYMOUS_USER", "none")
        .with("MALACHI_KAFKA_SCRAM", "true")
}

/// Runs a check of `saved_data.py`, which starts its own broker, on each archive in `tests/saved`.
fn open_saved(what: &str) {
    let mut script = install::python();
    script.args(["-I", &format!("{SOURCES}/saved_data.py"), what, env!("CARGO_BIN_EXE_malachi")]);
    let output = script.args(ports::allocate::<3>().map(|port| port.to_string())).output().unwrap();
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
}

#[test]
#[ignore = "needs python"]
fn saved_data_directory_opens_with_all_its_contents() {
    open_saved("directory");
}

#[test]
#[ignore = "needs python"]
fn saved_backup_restores_with_all_its_contents() {
    open_saved("backup");
}

#[test]
#[ignore = "needs python"]
fn saved_bucket_is_taken_over_with_all_its_contents() {
    open_saved("bucket");
}

#[test]
#[ignore = "needs kcat, python"]
fn kcat_lists_writes_reads_and_resumes_as_a_group() {
    python(Fixture::new().with_shared_thread(), "kcat_session");
}

#[test]
#[ignore = "needs kcat, python"]
fn kcat_reads_compacted_batches_of_every_codec_to_the_end() {
    python(Fixture::new(), "compaction");
}

#[test]
#[ignore = "needs python"]
fn each_protocol_reads_what_the_other_wrote_and_finds_it_by_time() {
    python(Fixture::new(), "records");
}

#[test]
#[ignore = "needs python"]
fn every_kind_of_group_hands_over_partitions_with_their_offsets() {
    python(Fixture::new(), "groups");
}

#[test]
#[ignore = "needs python"]
fn native_consumer_is_refused_while_a_kafka_group_has_members() {
    python(Fixture::new(), "native_commits");
}

#[test]
#[ignore = "needs python"]
fn transaction_that_blocks_a_group_is_found_and_aborted() {
    python(Fixture::new().with("MALACHI_LAG_STALL_MS", "1000"), "blocked_group");
}

#[test]
#[ignore = "needs python"]
fn running_groups_change_their_protocol_in_both_directions() {
    python(Fixture::new(), "protocol_change");
}

#[test]
#[ignore = "needs python"]
fn delayed_jobs_are_never_early_and_those_with_bad_times_get_letters() {
    run(Fixture::new(), install::python().args(["-I", &format!("{SOURCES}/delayed_jobs.py")]));
}

#[test]
#[ignore = "needs python"]
fn offsets_from_before_a_restore_skip_no_new_record() {
    let fixture = Fixture::new().with("MALACHI_RETENTION_INTERVAL_MS", "50");
    run(fixture, install::python().args(["-I", &format!("{SOURCES}/restored_offsets.py")]));
}

#[test]
#[ignore = "needs java, python"]
fn java_consumer_and_streams_with_its_old_state_continue_after_a_restore() {
    run(Fixture::new(), install::java_with_streams().arg(format!("{SOURCES}/AfterRestore.java")));
}

#[test]
#[ignore = "needs python"]
fn running_producer_loses_nothing_in_a_restored_topic() {
    python(Fixture::new(), "restored_topic");
}

#[test]
#[ignore = "needs python"]
fn restored_topic_recognizes_the_retries_of_80_000_producers() {
    python(Fixture::new().with("MALACHI_RETENTION_INTERVAL_MS", "1000"), "restored_producers");
}

#[test]
#[ignore = "needs python"]
fn restored_transactions_are_whole_and_have_their_offsets() {
    python(Fixture::new(), "restored_transactions");
}

#[test]
#[ignore = "needs python"]
fn restore_to_a_time_before_delete_records_says_what_is_missing() {
    python(Fixture::new(), "restore_before_deletion");
}

#[test]
#[ignore = "needs python"]
fn plain_topic_becomes_fixed_and_grows_and_a_split_one_refuses_producers() {
    python(Fixture::new(), "kinds");
}

#[test]
#[ignore = "needs python"]
fn transactions_commit_abort_and_fence() {
    crate::offline::check_transactions(&python(Fixture::new(), "transactions"));
}

#[test]
#[ignore = "needs python"]
fn consumer_that_closes_before_a_gap_commits_only_what_it_has_read() {
    python(Fixture::new(), "close_before_a_gap");
}

#[test]
#[ignore = "needs python"]
fn groups_follow_splits_and_merges_in_key_order() {
    python(Fixture::new(), "splits_and_merges");
}

#[test]
#[ignore = "needs python"]
fn groups_without_a_commit_skip_nothing_at_a_split() {
    python(Fixture::new(), "split_before_a_commit");
}

#[test]
#[ignore = "needs python"]
fn split_skips_nothing_in_a_second_topic_whose_history_expires() {
    python(Fixture::new(), "split_beside_another_topic");
}

#[test]
#[ignore = "needs python"]
fn split_or_added_partition_moves_no_position_of_a_latest_group() {
    python(Fixture::new(), "split_moves_no_position");
}

#[test]
#[ignore = "needs python"]
fn slow_member_is_not_given_the_start_of_another_group_with_its_client_id() {
    python(Fixture::new(), "slow_member_beside_a_namesake");
}

#[test]
#[ignore = "needs python"]
fn latest_group_that_retention_has_overtaken_reads_the_retained_records() {
    python(Fixture::new(), "overtaken_by_retention");
}

#[test]
#[ignore = "needs python"]
fn latest_group_skips_nothing_in_partitions_without_a_commit() {
    python(Fixture::new(), "latest_before_a_commit");
}

#[test]
#[ignore = "needs python"]
fn slow_member_is_not_given_the_start_of_a_reader_with_its_client_id() {
    python(Fixture::new(), "slow_member_beside_a_reader");
}

#[test]
#[ignore = "needs python"]
fn latest_reader_at_a_follower_reads_the_retained_records() {
    let mut nodes: Vec<Node> = Vec::new();
    let mut kafka_port = 0;
    for rack in ["a", "b", "c"] {
        let mut node = Node::new(rack).with_shared_thread();
        if let Some(first) = nodes.first() {
            node = node.with_seeds(&first.seed_entry());
        }
        (node.fixture, kafka_port) = with_kafka(node.fixture);
        node.fixture = node
            .fixture
            .with("MALACHI_KAFKA_ANONYMOUS_USER", "admin")
            .with("MALACHI_NODE_ATTRIBUTES", &format!("rack={rack}"));
        nodes.push(node);
    }
    let mut brokers = Vec::from_iter(nodes.iter().map(Node::start));
    brokers.iter_mut().for_each(|broker| broker.allow_log(" WARN "));
    wait_converged(&Vec::from_iter(&nodes));
    run_against(&nodes[2].fixture, kafka_port, &mut scenario("overtaken_at_a_follower"));
}

#[test]
#[ignore = "needs kcat, python"]
fn topic_that_kcat_has_read_does_not_split_by_itself() {
    let fixture = Fixture::new()
        .with("MALACHI_AUTO_SPLIT_RECORDS_PER_SECOND", "1")
        .with("MALACHI_AUTO_SPLIT_AFTER_MS", "1");
    python(fixture, "reader_without_a_group");
}

#[test]
#[ignore = "needs python"]
fn administration_and_logins_work_over_tls() {
    python(secured(), "administration");
}

/// One test, because a JVM takes seconds to start.
#[test]
#[ignore = "needs java, python"]
fn java_client_works_over_tls() {
    run(secured(), install::java().arg(format!("{SOURCES}/Scenarios.java")));
}
