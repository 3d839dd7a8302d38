//! The workload of one topic: a `VerifiableProducer`, and a group of two `VerifiableConsumer`s.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command};

use super::OUTPUT_DIR;
use super::history::{self, Event};
use crate::drill::rig::RECOVERY_TIMEOUT;
use crate::drill::wait_until_clear;
use crate::kafka_clients::install::java;
use crate::process::wait_for;

pub(super) const PARTITIONS: usize = 4;
pub(super) const SESSION_TIMEOUT_MS: &str = "20000";
const RECORDS_PER_SECOND: u32 = 40;
/// The tool turns retries off by default. The short request timeout causes retries of requests that are still
/// in progress, and the small batches keep several in flight. A consumer commits after every fetch, so the
/// minimum size keeps commits from overloading debug builds.
const SETTINGS: &str = "
security.protocol=SASL_PLAINTEXT
sasl.mechanism=PLAIN
sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
    username=app password=app123;
request.timeout.ms=5000
enable.idempotence=true
retries=2147483647
delivery.timeout.ms=600000
batch.size=256
linger.ms=250
fetch.min.bytes=2000
compression.type=lz4
";

/// An exclusive end offset for each partition.
pub(super) type Ends = [usize; PARTITIONS];

pub(super) struct Workload {
    pub(super) topic: &'static str,
    /// `classic` or `consumer`. It is also the name of the group.
    protocol: &'static str,
    bootstrap: String,
    producer: Tool,
    /// The last two are running.
    members: Vec<Tool>,
}

impl Workload {
    pub(super) fn start(bootstrap: &str, topic: &'static str, protocol: &'static str) -> Self {
        let options = format!(
            "--bootstrap-server {bootstrap} --topic {topic} --throughput {RECORDS_PER_SECOND} \
             --repeating-keys 32"
        );
        let producer = Tool::start(&format!("{topic}-producer"), "VerifiableProducer", &options);
        let mut this =
            Self { topic, protocol, bootstrap: bootstrap.to_owned(), producer, members: Vec::new() };
        (0..2).for_each(|_| this.members.push(this.consumer(protocol)));
        this
    }

    fn consumer(&self, group: &str) -> Tool {
        let Self { topic, protocol, bootstrap, members, .. } = self;
        let mut options = format!(
            "--bootstrap-server {bootstrap} --topic {topic} --group-id {group} \
             --group-protocol {protocol} --verbose"
        );
        if *protocol == "classic" {
            options += &format!(" --session-timeout {SESSION_TIMEOUT_MS}");
        }
        Tool::start(&format!("{topic}-{group}-{}", members.len()), "VerifiableConsumer", &options)
    }

    /// Kills the older member of the group, and starts another.
    pub(super) fn replace_member(&mut self) {
        let older = self.members.len() - 2;
        self.members[older].stop("-KILL");
        self.members.push(self.consumer(self.protocol));
    }

    pub(super) fn acknowledged(&mut self) -> Ends {
        self.producer.progress()
    }

    /// Describes a partition where the producer's acknowledgements or the group's commits are below `ends`.
    pub(super) fn behind(&mut self, ends: Ends) -> Option<String> {
        let acked = self.acknowledged();
        let commits: Vec<Ends> = self.members.iter_mut().map(Tool::progress).collect();
        (0..PARTITIONS).find_map(|partition| {
            let committed = commits.iter().map(|ends| ends[partition]).max()?;
            let topic = self.topic;
            let acked = acked[partition];
            let end = ends[partition];
            (acked.min(committed) < end).then(|| {
                format!("{topic}-{partition}: {acked} acknowledged and {committed} committed, of {end}")
            })
        })
    }

    /// Stops the clients and checks their history. Then reads the topic again, with a new group and with
    /// `read_natively`, which returns lines of key, tab and value. Returns a summary.
    pub(super) fn finish(mut self, read_natively: impl FnOnce(&str) -> String) -> Result<String, String> {
        self.producer.stop("-TERM");
        let ends = self.acknowledged();
        wait_until_clear(RECOVERY_TIMEOUT, || self.behind(ends))?;
        self.members.iter_mut().rev().take(2).for_each(|member| member.stop("-TERM"));
        let log = history::acknowledged(&self.producer.events)?;
        let members: Vec<&[Event]> = self.members.iter().map(|member| &member.events[..]).collect();
        let redelivered = history::check_group(&log, &members)?;

        let mut reader = self.consumer(&format!("{}-final", self.protocol));
        wait_until_clear(RECOVERY_TIMEOUT, || {
            (reader.progress() != ends).then(|| format!("a new group read to {:?} of {ends:?}", reader.ends))
        })?;
        reader.stop("-TERM");
        history::check_group(&log, &[&reader.events])?;

        let lines = read_natively(self.topic);
        let mut stored: Vec<_> = lines.lines().map(|line| line.split_once('\t').unwrap()).collect();
        let mut acked: Vec<_> = log.values().flatten().map(|record| (&*record.key, &*record.value)).collect();
        // The sort is stable, so each key keeps its order.
        stored.sort_by_key(|(key, _)| *key);
        acked.sort_by_key(|(key, _)| *key);
        if stored != acked {
            return Err(format!(
                "the {} records read natively are not the {} sent",
                stored.len(),
                acked.len()
            ));
        }
        Ok(format!("{} records acknowledged and stored once, {redelivered} redelivered", acked.len()))
    }
}

/// One JVM. It writes its events to `NAME.json` and its log to `NAME.log`.
struct Tool {
    name: String,
    child: Child,
    is_stopped: bool,
    output: BufReader<File>,
    partial_line: String,
    events: Vec<Event>,
    ends: Ends,
}

impl Tool {
    fn start(name: &str, class: &str, options: &str) -> Self {
        let [settings, output, log] =
            ["properties", "json", "log"].map(|kind| Path::new(OUTPUT_DIR).join(name).with_extension(kind));
        std::fs::write(&settings, SETTINGS).unwrap();
        let child = java()
            .args(
                ["defaultLogLevel=info", "showDateTime=true", "dateTimeFormat=HH:mm:ss.SSSX"]
                    .map(|option| format!("-Dorg.slf4j.simpleLogger.{option}")),
            )
            .args([&format!("org.apache.kafka.tools.{class}"), "--command-config"])
            .arg(settings)
            .args(options.split(' '))
            .stdout(File::create(&output).unwrap())
            .stderr(File::create(log).unwrap())
            .spawn();
        Self {
            name: name.to_owned(),
            child: child.unwrap(),
            is_stopped: false,
            output: BufReader::new(File::open(output).unwrap()),
            partial_line: String::new(),
            events: Vec::new(),
            ends: Ends::default(),
        }
    }

    /// Reads the new events. Returns how far a producer's sends, or a consumer's commits, were acknowledged.
    fn progress(&mut self) -> Ends {
        assert!(self.is_stopped || self.child.try_wait().unwrap().is_none(), "{} exited", self.name);
        let mut reach = |partition: usize, end: usize| self.ends[partition] = self.ends[partition].max(end);
        while self.output.read_line(&mut self.partial_line).unwrap() > 0 && self.partial_line.ends_with('\n')
        {
            let line = std::mem::take(&mut self.partial_line);
            let event: Event = serde_json::from_str(&line).expect(&line);
            match &event {
                Event::ProducerSendSuccess(record) => reach(record.partition, record.offset + 1),
                Event::OffsetsCommitted { success: true, offsets, .. } => {
                    offsets.iter().for_each(|commit| reach(commit.partition, commit.offset));
                }
                _ => {}
            }
            self.events.push(event);
        }
        self.ends
    }

    fn stop(&mut self, signal: &str) {
        self.progress();
        assert!(
            Command::new("kill").args([signal, &self.child.id().to_string()]).status().unwrap().success()
        );
        wait_for(&format!("{} to exit", self.name), || self.child.try_wait().unwrap().is_some());
        self.is_stopped = true;
        self.progress();
    }
}

impl Drop for Tool {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
