//! Drivers: one process per system, which generates load with that system's own client.
//!
//! A driver prints its version, then reads one command per line: `do=COMMAND` and the fields of a [`Job`], as
//! `name=value` words. A reply is a line of integers, or `error` and a message.
//!
//! | command | replies |
//! |---|---|
//! | `create`, `delete` | an empty line |
//! | `produce` | at the start, the first topic's leader; at the end, the records per topic; the samples |
//! | `read` | microseconds from the first to the last of `counts` records per topic |
//!
//! Each lane has one batch in flight, on connection `lane % connections`. It writes in turn to topic
//! `lane % topics` and every `lanes`-th after it, having sent one record to each before the start.
//!
//! A sample is two times in microseconds from the start: a batch's sending and its acknowledgement. With a
//! `period`, it ends at delivery to a consumer instead, and starts when the batch was due if its lane was
//! still busy then.
//!
//! A value is `lane:u32 sequence:u32 sent:u64`, then random filler that the first two select. Readers check
//! the filler, and that each lane's sequence in a topic has no gap or repetition.

pub(crate) mod malachi;

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{ChildStdin, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::mpsc;

use crate::host::ProcessGroup;
use crate::workload::Shape;

const REPLY_TIMEOUT: Duration = Duration::from_secs(300);
/// The largest number that every driver can parse.
pub(crate) const UNLIMITED: u64 = i32::MAX as u64;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    /// Every node's address, comma separated. Topics have a replica on each.
    pub(crate) addresses: String,
    /// A topic's name is this and its number.
    pub(crate) prefix: String,
    #[serde(flatten)]
    pub(crate) shape: Shape,
    /// A lane stops after this time, or after `batches`.
    pub(crate) micros: u64,
    pub(crate) batches: u64,
    pub(crate) tuning: String,
    /// Only Kafka sets this per topic.
    pub(crate) fsync: bool,
    /// Whether a batch is a transaction, with a record for each topic. Needs the Java driver, and one lane.
    pub(crate) transactional: bool,
    /// Whether nodes may be starting or killed.
    pub(crate) faults: bool,
    /// The acknowledged records of each topic, each followed by a comma.
    pub(crate) counts: String,
}

impl Job {
    fn encode(&self, command: &str) -> Result<String> {
        let fields = serde_json::to_value(self)?;
        let words = fields.as_object().into_iter().flatten().map(|(name, value)| format!(" {name}={value}"));
        Ok(format!("do={command}{}\n", words.collect::<String>().replace('"', "")))
    }

    fn decode(line: &str) -> Result<(String, Self)> {
        let pairs = line.split_whitespace().filter_map(|word| word.split_once('='));
        let fields: Value =
            pairs.map(|(name, text)| (name, text.parse().unwrap_or(Value::from(text)))).collect();
        Ok((String::deserialize(&fields["do"])?, Self::deserialize(&fields)?))
    }
}

pub(crate) struct Driver {
    pub(crate) group: ProcessGroup,
    pub(crate) version: String,
    commands: ChildStdin,
    replies: mpsc::Receiver<String>,
}

impl Driver {
    pub(crate) async fn start(command: &mut Command) -> Result<Self> {
        let mut group = ProcessGroup::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        let (commands, output) = group.0.stdin.take().zip(group.0.stdout.take()).expect("both are piped");
        let (sender, replies) = mpsc::channel(1);
        let mut lines = BufReader::new(output).lines().map_while(Result::ok);
        // The thread ends with the process.
        std::thread::spawn(move || lines.try_for_each(|line| sender.blocking_send(line)));
        let mut driver = Self { group, version: String::new(), commands, replies };
        driver.version = driver.line().await?;
        Ok(driver)
    }

    /// Sends a command and returns its first reply.
    pub(crate) async fn call(&mut self, command: &str, job: &Job) -> Result<Vec<u64>> {
        self.commands.write_all(job.encode(command)?.as_bytes())?;
        self.reply().await.with_context(|| command.to_owned())
    }

    pub(crate) async fn reply(&mut self) -> Result<Vec<u64>> {
        let line = self.line().await?;
        if let Some(message) = line.strip_prefix("error ") {
            bail!("{message}");
        }
        Ok(line.split_whitespace().map(str::parse).collect::<Result<_, _>>()?)
    }

    async fn line(&mut self) -> Result<String> {
        tokio::time::timeout(REPLY_TIMEOUT, self.replies.recv()).await?.context("the driver exited")
    }
}
