//! The command lines and settings of each server and driver. `method.md` describes them to readers.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::workload::{Arm, System};

/// The options of Kafka's `kafka-server-start.sh`, without JMX and the GC log.
const KAFKA_JVM: &str = "-Xms1G -Xmx1G -XX:+UseG1GC -XX:MaxGCPauseMillis=20 \
    -XX:InitiatingHeapOccupancyPercent=35 -XX:+ExplicitGCInvokesConcurrent -XX:MaxInlineLevel=15";

/// Absolute paths of the Malachi binary, and of the directory that `install` filled.
pub(crate) struct Programs {
    pub(crate) malachi: PathBuf,
    pub(crate) tools: PathBuf,
}

fn command(program: impl AsRef<Path>, arguments: &str) -> Command {
    let mut command = Command::new(program.as_ref());
    command.args(arguments.split_whitespace());
    command
}

/// Lists the nodes' peer addresses, each after `prefix(node)`.
fn peers(ports: &[[u16; 3]], prefix: impl Fn(usize) -> String) -> String {
    let peers =
        ports.iter().enumerate().map(|(node, ports)| format!("{}127.0.0.1:{}", prefix(node), ports[1]));
    peers.collect::<Vec<_>>().join(",")
}

impl Programs {
    pub(crate) fn driver(&self, system: System) -> Result<Command> {
        Ok(match system {
            System::Malachi => command(std::env::current_exe()?, "--driver"),
            System::Kafka => self.java("off", "-Xms1G -Xmx1G -XX:+UseParallelGC Driver"),
            System::Nats => Command::new(self.tools.join("go-driver")),
        })
    }

    /// The server's version, unless the driver reports it.
    pub(crate) fn version(&self, system: System) -> Option<String> {
        let program = match system {
            System::Kafka => return None,
            System::Malachi => self.malachi.clone(),
            System::Nats => self.tools.join("nats-server"),
        };
        let text = String::from_utf8(command(program, "--version").output().ok()?.stdout).ok()?;
        text.split([' ', '\n']).find(|word| word.contains('.')).map(str::to_owned)
    }

    /// Prepares a node's directory. Returns the node's command.
    pub(super) fn server(&self, arm: Arm, ports: &[[u16; 3]], node: usize, dir: &Path) -> Result<Command> {
        fs::create_dir_all(dir)?;
        let mut command = match arm.system() {
            System::Malachi => self.malachi(arm, ports, node, dir)?,
            System::Kafka => self.kafka(ports, node, dir)?,
            System::Nats => self.nats(arm, ports, node, dir)?,
        };
        command.current_dir(dir);
        Ok(command)
    }

    fn malachi(&self, arm: Arm, ports: &[[u16; 3]], node: usize, dir: &Path) -> Result<Command> {
        let [client, peer, metrics] = ports[node];
        let (native, kafka) = if arm == Arm::MalachiKafka { (super::port()?, client) } else { (client, 0) };
        let mut command = command(&self.malachi, "server");
        command
            .env("MALACHI_CONFIG_ENV", "dev")
            .env("MALACHI_KAFKA_PORT", kafka.to_string())
            .env("MALACHI_TCP_PORT", native.to_string())
            .env("MALACHI_CONSOLE_ENABLED", "false")
            .env("MALACHI_DASHBOARD_PORT", metrics.to_string())
            .env("MALACHI_LOG_DATA_DIR", dir.join("log"))
            .env("MALACHI_RA_DATA_DIR", dir.join("raft"))
            .env("MALACHI_AUTO_SPLIT", "false")
            .env("MALACHI_MAX_CONN_PER_IP", "5000")
            .env("MALACHI_AUTH_RATE_LIMIT", "100000");
        if ports.len() > 1 {
            command
                .env("MALACHI_NODE_NAME", format!("n{node}"))
                .env("MALACHI_LOG_NODES", peers(ports, |node| format!("n{node}@")))
                .env("MALACHI_CLUSTER_SECRET", "secret of the benchmark cluster")
                .env("MALACHI_PEER_PORT", peer.to_string())
                .env("MALACHI_PEER_ADDRESS", format!("127.0.0.1:{peer}"));
        }
        Ok(command)
    }

    fn java(&self, log_level: &str, arguments: &str) -> Command {
        let home = std::env::var_os("JAVA_HOME").filter(|home| !home.is_empty());
        let java = home.map_or("java".into(), |home| Path::new(&home).join("bin/java"));
        let mut command =
            command(java, &format!("-Dorg.slf4j.simpleLogger.defaultLogLevel={log_level} {arguments}"));
        command.env("CLASSPATH", format!("{0}/java:{0}/kafka/*", self.tools.display()));
        command
    }

    fn kafka(&self, ports: &[[u16; 3]], node: usize, dir: &Path) -> Result<Command> {
        let [client, peer, _] = ports[node];
        let (voters, majority) = (peers(ports, |node| format!("{node}@")), ports.len() / 2 + 1);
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

    fn nats(&self, arm: Arm, ports: &[[u16; 3]], node: usize, dir: &Path) -> Result<Command> {
        let [client, peer, _] = ports[node];
        let sync = if arm.fsyncs() { ", sync_interval: always" } else { "" };
        let mut settings = format!(
            "server_name: n{node}\nlisten: 127.0.0.1:{client}\njetstream {{ store_dir: data{sync} }}\n"
        );
        if ports.len() > 1 {
            let routes = peers(ports, |_| "nats://".into());
            settings +=
                &format!("cluster {{ name: compare, listen: \"127.0.0.1:{peer}\", routes: [{routes}] }}\n");
        }
        fs::write(dir.join("settings"), settings)?;
        Ok(command(self.tools.join("nats-server"), "-c settings"))
    }
}
