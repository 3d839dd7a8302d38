//! Runs the Kafka clients of `kafka_clients/soak.py`, which call the checker with one line of JSON each.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Stdio};

use super::checker::Shared;
use super::ledger::{Id, Outcome};
use crate::kafka_clients::install::python;

#[derive(serde::Deserialize)]
#[serde(rename_all = "snake_case")]
enum Call {
    /// Only this call and the next have a reply.
    Send(String, String, usize),
    IsSteady(),
    Settle(String, Vec<Id>, Outcome),
    Follow(String, String, bool),
    BeginScan(String, String),
    Read(String, Id),
    EndScan(String),
    Progress(String),
    Count(String),
    Note(String),
    Finding(String, String),
}

/// Dropping it kills the clients.
pub(super) struct Clients(Child);

impl Clients {
    pub(super) fn start(shared: Shared, bootstrap: &str, log: File) -> Self {
        let mut command = python();
        command.args(["-B", "tests/program/kafka_clients/soak.py", bootstrap]);
        let mut this =
            Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).spawn().unwrap());
        let calls = BufReader::new(this.0.stdout.take().unwrap());
        let mut replies = this.0.stdin.take().unwrap();
        std::thread::spawn(move || {
            // The kill can cut the last line. If the calls end earlier, their workers count as stalled.
            for call in calls.lines().map_while(|line| serde_json::from_str::<Call>(&line.ok()?).ok()) {
                let mut checker = shared.lock();
                match call {
                    Call::Send(topic, writer, count) => {
                        let ids = serde_json::to_string(&checker.send(&topic, &writer, count)).unwrap();
                        drop(writeln!(replies, "{ids}"));
                    }
                    Call::IsSteady() => drop(writeln!(replies, "{}", checker.is_steady)),
                    Call::Settle(topic, ids, outcome) => checker.settle(&topic, &ids, outcome),
                    Call::Follow(name, topic, may_repeat) => checker.follow(&name, &topic, may_repeat),
                    Call::BeginScan(name, topic) => checker.begin_scan(&name, &topic),
                    Call::Read(name, id) => checker.read(&name, &id),
                    Call::EndScan(name) => checker.end_scan(&name),
                    Call::Progress(worker) => checker.progress(&worker),
                    Call::Count(what) => checker.count(&what, 1),
                    Call::Note(text) => checker.note(&text),
                    Call::Finding(subject, problem) => checker.check(&subject, Err(problem)),
                }
            }
        });
        this
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}
