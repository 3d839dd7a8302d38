//! The command lines and settings of each server and driver. `method.md` describes them to readers.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use super::{Ports, metrics};
use crate::workload::Broker;

/// The options of Kafka's `kafka-server-start.sh`, without JMX and the GC log.
const KAFKA_JVM: &str = "-Xms1G -Xmx1G -XX:+UseG1GC -XX:MaxGCPauseMillis=20 \
    -XX:InitiatingHeapOccupancyPercent=35 -XX:+ExplicitGCInvokesConcurrent -XX:MaxInlineLevel=15";

/// Absolute paths of the binaries, and of the directory that `install` filled.
pub(crate) struct Programs {
    pub(crate) malachi: PathBuf,
    pub(crate) baseline: Option<PathBuf>,
    pub(crate) baseline_driver: Option<PathBuf>,
    pub(crate) tools: PathBuf,
}

fn command(program: impl AsRef<Path>, arguments: &str) -> Command {
    let mut command = Command::new(program.as_ref());
    command.args(arguments.split_whitespace());
    command
}

/// What a command prints, on one line.
fn output(command: &mut Command) -> String {
    match command.output() {
        Ok(output) if output.status.success() => {
            String::from_utf8_lossy(&output.stdout).trim().replace('\n', " ")
        }
        _ => "unknown".to_owned(),
    }
}

/// The commit of the working directory.
pub(crate) fn checkout() -> String {
    output(&mut command("git", "describe --always --dirty --exclude=*"))
}

/// Lists the nodes' peer addresses, each after `prefix(node)`.
fn peers(ports: &[Ports], prefix: impl Fn(usize) -> String) -> String {
    let peers =
        ports.iter().enumerate().map(|(node, ports)| format!("{}127.0.0.1:{}", prefix(node), ports.peer));
    peers.collect::<Vec<_>>().join(",")
}

impl Programs {
    pub(crate) fn java_driver(&self) -> Command {
        self.java("off", "-Xms2G -Xmx2G -XX:+UseParallelGC Driver")
    }

    pub(crate) fn native_driver(&self, broker: Broker) -> Result<Command> {
        let program = match (broker, &self.baseline_driver) {
            (Broker::Baseline, Some(older)) => older.clone(),
            _ => std::env::current_exe()?,
        };
        Ok(command(program, "--driver"))
    }

    /// Kafka's version and JVM, or Malachi's version and checksum.
    pub(crate) fn build(&self, broker: Broker) -> String {
        match self.binary(broker) {
            // Without input, the driver only prints the versions.
            None => output(&mut self.java("off", "Driver")),
            Some(binary) => {
                let checksum = output(Command::new("sha256sum").arg(binary));
                format!("{}, SHA-256 `{checksum:.12}`", output(&mut command(binary, "-V")))
            }
        }
    }

    fn binary(&self, broker: Broker) -> Option<&Path> {
        match broker {
            Broker::Kafka => None,
            Broker::Baseline => self.baseline.as_deref(),
            Broker::Malachi => Some(&self.malachi),
        }
    }

    /// Prepares a node's directory. Returns the node's command.
    pub(super) fn server(&self, broker: Broker, ports: &[Ports], node: usize, dir: &Path) -> Result<Command> {
        fs::create_dir_all(dir)?;
        let mut command = match broker {
            Broker::Kafka => self.kafka(ports, node, dir)?,
            _ => Self::malachi(self.binary(broker).context("no baseline")?, ports, node, dir),
        };
        command.current_dir(dir);
        Ok(command)
    }

    fn malachi(binary: &Path, ports: &[Ports], node: usize, dir: &Path) -> Command {
        let Ports { kafka, native, peer, metrics } = ports[node];
        let mut command = command(binary, "server");
        command
            .env("MALACHI_CONFIG_ENV", "dev")
            .env("MALACHI_KAFKA_PORT", kafka.to_string())
            .env("MALACHI_TCP_PORT", native.to_string())
            .env("MALACHI_CONSOLE_ENABLED", "false")
            .env("MALACHI_DASHBOARD_PORT", metrics.to_string())
            .env("MALACHI_METRICS_TOKEN", metrics::TOKEN)
            .env("MALACHI_LOG_DATA_DIR", dir.join("log"))
            .env("MALACHI_RAFT_DATA_DIR", dir.join("raft"))
            .env("MALACHI_AUTO_SPLIT", "false")
            .env("MALACHI_MAX_CONN_PER_IP", "5000")
            .env("MALACHI_AUTH_RATE_LIMIT", "100000")
            .env("MALACHI_RETENTION_INTERVAL_MS", "1000")
            .env("MALACHI_NODE_NAME", format!("n{node}"))
            .env("MALACHI_LOG_NODES", peers(ports, |node| format!("n{node}@")))
            .env("MALACHI_CLUSTER_SECRET", "secret of the benchmark cluster")
            .env("MALACHI_PEER_PORT", peer.to_string())
            .env("MALACHI_PEER_ADDRESS", format!("127.0.0.1:{peer}"));
        command
    }

    fn java(&self, log_level: &str, arguments: &str) -> Command {
        let home = std::env::var_os("JAVA_HOME").filter(|home| !home.is_empty());
        let java = home.map_or("java".into(), |home| Path::new(&home).join("bin/java"));
        let mut command =
            command(java, &format!("-Dorg.slf4j.simpleLogger.defaultLogLevel={log_level} {arguments}"));
        command.env("CLASSPATH", format!("{0}/java:{0}/kafka/*", self.tools.display()));
        command
    }

    fn kafka(&self, ports: &[Ports], node: usize, dir: &Path) -> Result<Command> {
        let Ports { kafka: client, peer, .. } = ports[node];
        let voters = peers(ports, |node| format!("{node}@"));
        let majority = ports.len() / 2 + 1;
        let nodes = ports.len();
        let settings = format!(
            "process.roles=broker,controller
            node.id={node}
            controller.quorum.voters={voters}
            controller.listener.names=CONTROLLER
            listeners=PLAINTEXT://127.0.0.1:{client},CONTROLLER://127.0.0.1:{peer}
            log.dirs=data
            min.insync.replicas={majority}
            transaction.state.log.min.isr={majority}
            transaction.state.log.replication.factor={nodes}
            transaction.state.log.num.partitions={nodes}
            add.partitions.to.txn.retry.backoff.ms=1
            offsets.topic.num.partitions={nodes}
            num.replica.fetchers=2
            log.retention.check.interval.ms=1000
            auto.create.topics.enable=false
            socket.send.buffer.bytes=-1
            socket.receive.buffer.bytes=-1
            replica.socket.receive.buffer.bytes=-1
            log.segment.delete.delay.ms=100
            log.initial.task.delay.ms=100"
        );
        fs::write(dir.join("settings"), settings)?;
        let format =
            "-XX:TieredStopAtLevel=1 kafka.tools.StorageTool format -t bWFsYWNoaS1jb21wYXJlIQ -c settings";
        let output = self.java("warn", format).current_dir(dir).output()?;
        ensure!(output.status.success(), "cannot format: {}", String::from_utf8_lossy(&output.stderr));
        Ok(self.java("warn", &format!("{KAFKA_JVM} kafka.Kafka settings")))
    }
}
