//! Drivers: the processes that generate load, one with Kafka's Java client and one with our Rust client.
//!
//! A driver prints its version, then reads one command per line: `do=COMMAND` and the fields of a [`DriverArguments`], as
//! `name=value` words. A reply is a line of integers, or `error` and a message.
//!
//! | command | replies |
//! |---|---|
//! | `load` | an empty line at the start; at the end, acknowledgement samples, delivery samples, and rates |
//! | `create`, `delete` | an empty line. New topics are filled up to their retention limit, or with `fill` |
//! | `configure` | an empty line, once Kafka has the settings of `arm` |
//! | `backfill` | an empty line; after `micros` or the last old record, the bytes of values read; an empty line |
//! | `expired` | the sum of the partitions' first offsets |
//! | `victim` | the node to kill |
//! | `backlog`, `tools` | the rates of writing `records` and then reading them, with our code or Kafka's tools |
//!
//! The Rust driver has only `load`. The rates count the records that were acknowledged in each second. Counting
//! batches would understate a slow arm, where a batch with random keys waits many seconds for its last record.
//!
//! Each lane has one batch in flight, on producer `lane % producers`. It writes in turn to topic
//! `lane % topics` and every `lanes`-th after it, having sent one record to each before the start. If its topic
//! has several partitions, each record gets one of the lane's 1,024 keys at random instead. The lane's `n`-th
//! topic or key is *stream* `lane + n * lanes`.
//!
//! A sample is two times in microseconds from the start: a batch's sending, and its acknowledgement or the
//! delivery of its last record. With a `period`, it starts when the batch was due if its lane was busy then.
//!
//! A value is `stream:u32 sequence:u32 sent:u64`, then random filler that the first two select. `sent` is 0
//! except in a batch's last record. Consumers check the filler, that no stream has a gap or a repetition, and
//! that they have received as many records as were acknowledged.

pub(crate) mod malachi;

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{ChildStdin, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::mpsc;

use crate::host::ProcessGroup;
use crate::workload::{Arm, Shape};

const REPLY_TIMEOUT: Duration = Duration::from_secs(480);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DriverArguments {
    /// Every node's Kafka address, comma separated. Topics have a replica on each.
    pub(crate) addresses: String,
    pub(crate) native_addresses: String,
    /// A topic's name is this and its number.
    pub(crate) prefix: String,
    #[serde(flatten)]
    pub(crate) shape: Shape,
    /// The length of a load.
    pub(crate) micros: u64,
    /// Lanes wait while more acknowledged records than this are unread, so consumers must sustain the rate too.
    pub(crate) lag: u64,
    /// The size of a backlog.
    pub(crate) records: u64,
    pub(crate) arm: Arm,
    /// Whether a batch is a transaction, with a record for each topic. Needs the Java driver, and one lane.
    pub(crate) transactional: bool,
}

impl DriverArguments {
    fn encode(&self, command: &str) -> Result<String> {
        let fields = serde_json::to_value(self)?;
        let words = fields.as_object().into_iter().flatten().map(|(name, value)| format!(" {name}={value}"));
        Ok(format!("do={command}{}\n", words.collect::<String>().replace('"', "")))
    }

    fn decode(line: &str) -> Result<Self> {
        let pairs = line.split_whitespace().filter_map(|word| word.split_once('='));
        let fields: Value =
            pairs.map(|(name, text)| (name, text.parse().unwrap_or(Value::from(text)))).collect();
        Ok(Self::deserialize(&fields)?)
    }
}

pub(crate) struct Driver {
    pub(crate) group: ProcessGroup,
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
        let mut driver = Self { group, commands, replies };
        // The version shows that it is ready.
        driver.line().await?;
        Ok(driver)
    }

    /// Sends a command and returns its first reply.
    pub(crate) async fn call(&mut self, command: &str, job: &DriverArguments) -> Result<Vec<u64>> {
        self.commands.write_all(job.encode(command)?.as_bytes())?;
        self.reply().await.with_context(|| command.to_owned())
    }

    pub(crate) async fn number(&mut self, command: &str, job: &DriverArguments) -> Result<u64> {
        self.call(command, job).await?.pop().context("empty reply")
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
