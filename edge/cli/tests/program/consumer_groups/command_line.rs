//! Groups of `malachi consume` and `malachi subscribe` processes.

use std::collections::BTreeSet;
use std::process::{Child, Command, Stdio};

use tempfile::NamedTempFile;

use super::{SESSION_TIMEOUT, Topic};
use crate::process::node::{start_cluster, three_nodes};
use crate::process::relay::{Direction, Relay};
use crate::process::{Fixture, wait_for, wait_until};
use crate::shell::signal;

const MEMBER: &str = "consume t --group g --follow";

pub(super) fn command(fixture: &Fixture, port: u16, line: &str) -> Command {
    let mut command = fixture.command(&line.split(' ').collect::<Vec<_>>());
    command.env("MALACHI_HOST", "127.0.0.1").env("MALACHI_PORT", port.to_string());
    command.env("MALACHI_USER", "admin").env("MALACHI_PASS", "admin123");
    command
}

/// A `malachi` process, which is killed when this is dropped.
struct Process {
    child: Child,
    stdout: NamedTempFile,
    stderr: NamedTempFile,
}

impl Process {
    fn start(fixture: &Fixture, line: &str) -> Self {
        Self::spawn(command(fixture, fixture.port, line))
    }

    fn spawn(mut command: Command) -> Self {
        let [stdout, stderr] = [(); 2].map(|()| NamedTempFile::new().unwrap());
        let child =
            command.stdout(stdout.reopen().unwrap()).stderr(stderr.reopen().unwrap()).spawn().unwrap();
        Self { child, stdout, stderr }
    }

    #[track_caller]
    fn exits(mut self, code: i32) -> Self {
        assert!(wait_until(|| self.child.try_wait().unwrap().is_some()), "no exit: {}", self.stderr());
        assert_eq!(self.child.wait().unwrap().code(), Some(code), "{}", self.stderr());
        self
    }

    fn numbers(&self) -> Vec<u32> {
        let text = std::fs::read_to_string(&self.stdout).unwrap();
        text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')?.parse().ok()).collect()
    }

    fn lines(&self) -> usize {
        std::fs::read_to_string(&self.stdout).unwrap().lines().count()
    }

    fn stderr(&self) -> String {
        std::fs::read_to_string(&self.stderr).unwrap()
    }

    #[track_caller]
    fn says(&self, text: &str) {
        assert!(wait_until(|| self.stderr().contains(text)), "no {text:?} in: {}", self.stderr());
    }

    #[track_caller]
    fn prints(&self, number: u32) {
        assert!(wait_until(|| self.numbers().contains(&number)), "no {number}: {}", self.stderr());
    }

    /// The ranges of the latest assignment that it reported.
    fn ranges(&self) -> Vec<u64> {
        let stderr = self.stderr();
        let line = stderr.lines().rfind(|line| line.contains("assigned ")).unwrap_or_default();
        line.find('[').and_then(|at| serde_json::from_str(&line[at..]).ok()).unwrap_or_default()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Waits until the members report a balanced division of four ranges, and returns it.
#[track_caller]
fn balanced(members: &[Process]) -> Vec<Vec<u64>> {
    let mut owned = Vec::new();
    let share = 4 / members.len();
    let is_balanced = wait_until(|| {
        owned = members.iter().map(Process::ranges).collect();
        let all: Vec<u64> = owned.concat();
        (all.len(), BTreeSet::from_iter(&all).len()) == (4, 4)
            && owned.iter().all(|ranges| (share..=share + 1).contains(&ranges.len()))
    });
    assert!(is_balanced, "{owned:?}");
    owned
}

fn all_numbers(members: &[Process]) -> Vec<u32> {
    let mut all: Vec<u32> = members.iter().flat_map(Process::numbers).collect();
    all.sort_unstable();
    all
}

#[test]
fn four_consumers_share_four_ranges() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let topic = Topic::create(&fixture, 4);
    let members =
        [MEMBER, MEMBER, MEMBER, "subscribe t --group g"].map(|line| Process::start(&fixture, line));
    balanced(&members);
    topic.produce(0..400);
    topic.wait_for_lag(0);
    assert_eq!(all_numbers(&members), Vec::from_iter(0..400));
    assert!(members.iter().all(|member| !member.numbers().is_empty()));
}

#[test]
fn a_join_moves_only_the_new_members_share_and_an_extra_member_is_told() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let topic = Topic::create(&fixture, 4);
    let mut members = Vec::new();
    let mut before = Vec::<Vec<u64>>::new();
    for _ in 0..4 {
        members.push(Process::start(&fixture, MEMBER));
        let after = balanced(&members);
        let only_gave = |(old, new): (&Vec<u64>, &Vec<u64>)| new.iter().all(|range| old.contains(range));
        assert!(before.iter().zip(&after).all(only_gave), "{before:?} became {after:?}");
        before = after;
    }
    topic.wait_for_members(&[1, 1, 1, 1]);

    let fifth = Process::start(&fixture, MEMBER);
    fifth.says("more members (5) than ranges (4)");
    assert_eq!(balanced(&members), before);
    Process::start(&fixture, "group split t g --yes").exits(0);
    fifth.says("assigned 1 range");
}

#[test]
fn a_killed_members_ranges_move_without_the_session_timeout() {
    let mut nodes = three_nodes();
    nodes.iter_mut().for_each(|node| node.fixture.env.push((SESSION_TIMEOUT.into(), "1h".into())));
    let _brokers = start_cluster(&nodes);
    let topic = Topic::create(&nodes[0].fixture, 4);
    let mut members = Vec::from([0, 0, 1, 2].map(|node| Process::start(&nodes[node].fixture, MEMBER)));
    balanced(&members);
    // One member dies on each node, so on the coordinator too.
    for _ in 0..3 {
        members.pop();
        balanced(&members);
    }
    topic.produce(0..100);
    wait_for("the records of all ranges", || BTreeSet::from_iter(members[0].numbers()).len() == 100);
}

#[test]
fn a_reset_under_a_running_consumer_is_refused_or_followed() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let topic = Topic::create(&fixture, 1);
    topic.produce(0..3);
    let member = Process::start(&fixture, MEMBER);
    topic.wait_for_lag(0);
    Process::start(&fixture, "group reset t g --to-start --yes").exits(1).says("group_active");
    Process::start(&fixture, "group reset t g --to-start --force --yes").exits(0);
    member.says("the group was reset");
    topic.wait_for_lag(0);
    assert_eq!(member.numbers(), [0, 1, 2, 0, 1, 2]);
}

#[test]
fn a_misspelt_group_is_refused_with_the_nearest_name() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let topic = Topic::create(&fixture, 1);
    topic.produce(0..3);
    Process::start(&fixture, "consume t --group billing").exits(0);
    for line in ["group describe t biling", "group reset t biling --to-end --yes"] {
        let refused = Process::start(&fixture, line).exits(1);
        refused.says("no_such_group");
        refused.says("billing");
    }
    assert_eq!(topic.runtime.block_on(topic.client.groups("t")).unwrap(), ["billing"]);
}

#[test]
fn records_removed_by_retention_are_counted_or_fail_the_reader() {
    let fixture =
        Fixture::new().with("MALACHI_SEGMENT_MAX_BYTES", "1").with("MALACHI_RETENTION_INTERVAL_MS", "50");
    let mut broker = fixture.start();
    let topic = Topic::create(&fixture, 1);
    broker.allow_log("because of retention");
    topic.produce(0..10);
    assert_eq!(Process::start(&fixture, "consume t --group g --limit 3").exits(0).numbers(), [0, 1, 2]);
    Process::start(&fixture, "policy define nothing --max-bytes 0").exits(0);
    Process::start(&fixture, "policy bind t nothing --yes").exits(0);
    topic.wait_for_lag(0);

    let message = "7 unread records were removed by retention";
    Process::start(&fixture, "consume t --group g --follow --fail-on-loss").exits(1).says(message);
    Process::start(&fixture, "consume t --group g").exits(0).says(message);
    for has_nothing_unread in ["consume t --group g", "consume t --group new", "consume t"] {
        Process::start(&fixture, &format!("{has_nothing_unread} --fail-on-loss")).exits(0);
    }
}

#[test]
fn readers_cut_off_one_way_are_told_and_keep_reconnecting() {
    let fixture = Fixture::new().with(SESSION_TIMEOUT, "1h");
    let _broker = fixture.start();
    let topic = Topic::create(&fixture, 1);
    topic.produce(0..1);
    let cases = [(Direction::ToBroker, "g"), (Direction::ToClient, "h")].map(|(direction, group)| {
        let relay = topic.runtime.block_on(Relay::start(fixture.address()));
        let member =
            Process::spawn(command(&fixture, relay.port, &format!("consume t --group {group} --follow")));
        member.prints(0);
        (direction, relay, member)
    });
    topic.wait_for_lag(0);
    cases.iter().for_each(|(direction, relay, _)| relay.set_cut(*direction, true));
    for (direction, relay, member) in &cases {
        member.says("lost the assignment");
        member.says("reconnecting");
        relay.set_cut(*direction, false);
    }
    topic.produce(1..2);
    for (_, _, member) in &cases {
        member.says("reconnected");
        member.prints(1);
    }
}

#[test]
fn a_frozen_member_is_evicted_after_the_session_timeout_and_rejoins() {
    let fixture = Fixture::new().with(SESSION_TIMEOUT, "2s");
    let mut broker = fixture.start();
    let topic = Topic::create(&fixture, 4);
    broker.allow_log("member");
    let members = [MEMBER; 2].map(|line| Process::start(&fixture, line));
    balanced(&members);
    signal(&members[0].child, "-STOP");
    topic.wait_for_members(&[4]);
    signal(&members[0].child, "-CONT");
    members[0].says("lost the assignment");
    topic.wait_for_members(&[2, 2]);
}

#[test]
fn three_members_share_six_ranges_as_evenly_as_their_widths_allow() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let topic = Topic::create(&fixture, 6);
    let members = [MEMBER; 3].map(|line| Process::start(&fixture, line));
    wait_for("the assignment", || {
        // A member's last report may still name a range that it has handed over.
        let owned = members.each_ref().map(Process::ranges);
        let all = owned.concat();
        owned.iter().all(|ranges| !ranges.is_empty())
            && all.len() == 6
            && BTreeSet::from_iter(&all).len() == 6
    });
    topic.produce(0..4000);
    wait_for("all records", || all_numbers(&members).len() >= 4000);
    topic.wait_for_lag(0);
    let shares = members.each_ref().map(|member| member.numbers().len());
    assert!(shares.iter().all(|share| (850..1650).contains(share)), "not 2/8, 3/8 and 3/8: {shares:?}");
}

#[test]
fn a_group_is_told_of_missed_tombstones_unless_it_began_after_their_removal() {
    let fixture = Fixture::new().with("MALACHI_RETENTION_INTERVAL_MS", "50");
    let _broker = fixture.start();
    let run = |line: &str| Process::start(&fixture, line).exits(0);
    let produce = |lines: &str| {
        crate::process::write(&fixture.dir.path().join("input"), lines);
        fixture.run("produce t -K: --tombstones --file input").unwrap();
    };
    run("topic create t -p 1 --compact --set max.compaction.lag.ms=1000 --set delete.retention.ms=0");
    produce("ann:1\nbob:2\ncid:3\n");
    assert_eq!(run("consume t --group behind --limit 2").numbers(), [1, 2]);
    produce("bob:\n");
    // The first pass removes the value and the second the tombstone. A third shows that the second has ended.
    wait_for("the tombstone to go", || run("consume t --json").lines() == 2);
    produce("cid:4\n");
    wait_for("another pass", || run("consume t").numbers() == [1, 4]);

    let message = "may have removed unread tombstones";
    Process::start(&fixture, "consume t --group behind --fail-on-loss").exits(1).says(message);
    let told = run("consume t --group behind");
    told.says(message);
    assert_eq!(told.numbers(), [4]);
    run("consume t --group behind --fail-on-loss");
    for number in [1, 4] {
        assert_eq!(run("consume t --group new --limit 1 --fail-on-loss").numbers(), [number]);
    }
}

#[test]
fn a_member_with_an_unread_pipe_is_named_and_evicted_and_rejoins_when_it_is_read() {
    for is_by_operator in [false, true] {
        let fixture = Fixture::new();
        let mut broker = fixture.start();
        let topic = Topic::create(&fixture, 2);
        broker.allow_log("member=\"stuck\"");
        topic.produce(0..100);
        let timeout = if is_by_operator { "1h" } else { "6s" };
        let line = format!("{MEMBER} --member stuck --processing-timeout {timeout}");
        let [stdout, stderr] = [(); 2].map(|()| NamedTempFile::new().unwrap());
        let mut command = command(&fixture, fixture.port, &line);
        let child = command.stdout(Stdio::piped()).stderr(stderr.reopen().unwrap()).spawn().unwrap();
        let mut stuck = Process { child, stdout, stderr };
        let clients =
            || topic.runtime.block_on(topic.client.describe_group("t", b"g")).unwrap_or_default().clients;
        wait_for("the member to hold records", || clients().iter().any(|it| it.held_ms > Some(0)));
        assert_eq!((&clients()[0].user[..], &clients()[0].address[..]), ("admin", "127.0.0.1"));
        let other = Process::start(&fixture, MEMBER);
        if is_by_operator {
            Process::start(&fixture, "group evict t g absent").exits(1).says("no_such_member");
            Process::start(&fixture, "group evict t g stuck").exits(0);
            broker.wait_for_output("member_evicted");
        } else {
            broker.wait_for_output("member is blocked");
        }
        wait_for("all records", || other.numbers().len() == 100);
        topic.wait_for_lag(0);
        topic.wait_for_members(&[2]);

        let mut pipe = stuck.child.stdout.take().unwrap();
        std::thread::spawn(move || std::io::copy(&mut pipe, &mut std::io::sink()));
        stuck.says("evicted from the group");
        topic.wait_for_members(&[1, 1]);
    }
}

#[test]
fn a_newer_process_with_the_same_member_name_makes_the_older_exit() {
    let nodes = three_nodes();
    let mut brokers = start_cluster(&nodes);
    let topic = Topic::create(&nodes[0].fixture, 4);
    brokers.iter_mut().flatten().for_each(|broker| broker.allow_log("member_fenced"));
    let line = format!("{MEMBER} --member twin");
    let mut older = Process::start(&nodes[0].fixture, &line);
    for node in [0, 1, 2, 0] {
        older.says("assigned 4 ranges");
        let newer = Process::start(&nodes[node].fixture, &line);
        std::mem::replace(&mut older, newer).exits(1).says("same member name");
    }
    topic.produce(0..100);
    // A lag of 0 does not prove that they were consumed: a report uses old metadata if its read barrier times out.
    wait_for("all records", || older.numbers().len() >= 100);
    topic.wait_for_lag(0);
    assert_eq!(all_numbers(&[older]), Vec::from_iter(0..100));
}

#[test]
fn a_record_is_committed_only_after_its_command_has_succeeded() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let topic = Topic::create(&fixture, 1);
    topic.produce(0..7);
    let exec = |flags: &str, script: &str| {
        let mut command = command(&fixture, fixture.port, &format!("consume t --group g {flags}--exec"));
        command.arg(script);
        Process::spawn(command)
    };
    let failing = r#"n=$(cat; echo .); echo "${n%.}"; echo "$RECORD_TOPIC $RECORD_ID" >&2; [ "$n" != 3. ]"#;
    assert_eq!(exec("", failing).exits(1).numbers(), [0, 1, 2, 3]);
    // A stop waits for the command, and does not take the place of its success.
    exec("", "kill $PPID; kill -9 $$").exits(1).says("handler_failed");
    let again = exec("", failing).exits(1);
    assert_eq!(again.numbers(), [3]);
    let stderr = again.stderr();
    let id = stderr.lines().find_map(|line| line.strip_prefix("t ")).unwrap();
    again.says(&format!("failed on record {id}"));
    Process::start(&fixture, &format!("group skip t g {id} --yes")).exits(0);
    assert_eq!(exec("-K 0 ", "cat").exits(0).numbers(), [404, 505, 606]);
    topic.wait_for_lag(0);
}
