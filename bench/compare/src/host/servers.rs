//! The command lines and settings of each server and driver. `method.md` describes them to readers.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::workload::{Arm, System};

/// Debian's wrappers on `PATH` would switch user.
const RABBITMQ: &str = "/usr/lib/rabbitmq/bin";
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
        let go = |name| command(self.tools.join("go-driver"), name);
        Ok(match system {
            System::Malachi => command(std::env::current_exe()?, "--driver"),
            System::Kafka => self.java("off", "-Xms1G -Xmx1G -XX:+UseParallelGC Driver"),
            System::Nats => go("nats"),
            System::Redis => go("redis"),
            System::Rabbitmq => go("rabbitmq"),
        })
    }

    /// The server's version, unless the driver reports it.
    pub(crate) fn version(&self, system: System) -> Option<String> {
        let program = match system {
            System::Kafka => return None,
            System::Malachi => self.malachi.clone(),
            System::Nats => self.tools.join("nats-server"),
            System::Redis => "redis-server".into(),
            // `rabbitmqctl` would leave an `epmd` running.
            System::Rabbitmq => {
                let release = Path::new(RABBITMQ).with_file_name("lib").read_dir().ok()?.next()?.ok()?;
                return Some(release.file_name().to_str()?.split_once('-')?.1.to_owned());
            }
        };
        let text = String::from_utf8(command(program, "--version").output().ok()?.stdout).ok()?;
        text.split([' ', '\n', '=']).find(|word| word.contains('.')).map(str::to_owned)
    }

    /// Prepares a node's directory. Returns the node's command, followed by those of its helpers.
    pub(super) fn server(
        &self,
        arm: Arm,
        ports: &[[u16; 3]],
        node: usize,
        dir: &Path,
    ) -> Result<Vec<Command>> {
        fs::create_dir_all(dir)?;
        let mut command = match arm.system() {
            System::Malachi => self.malachi(ports, node, dir),
            System::Kafka => self.kafka(ports, node, dir)?,
            System::Nats => self.nats(arm, ports, node, dir)?,
            System::Redis => redis(ports[node][0], dir)?,
            System::Rabbitmq => return rabbitmq(ports[node], dir),
        };
        command.current_dir(dir);
        Ok(vec![command])
    }

    fn malachi(&self, ports: &[[u16; 3]], node: usize, dir: &Path) -> Command {
        let [client, peer, metrics] = ports[node];
        let mut command = command(&self.malachi, "server");
        command
            .env("MALACHI_CONFIG_ENV", "dev")
            .env("MALACHI_TCP_PORT", client.to_string())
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

    fn kafka(&self, ports: &[[u16; 3]], node: usize, dir: &Path) -> Result<Command> {
        let [client, peer, _] = ports[node];
        let (voters, majority) = (peers(ports, |node| format!("{node}@")), ports.len() / 2 + 1);

        let settings = format!(
            "process.roles=broker,controller
            node.id={node}
            controller.quorum.voters={voters}
            controller.listener.names=CONTROLLER
            listeners=PLAINTEXT://127.0.0.1:{client},CONTROLLER://127.0.0.1:{peer}
            log.dirs=data
            min.insync.replicas={majority}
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

fn redis(port: u16, dir: &Path) -> Result<Command> {
    let settings =
        "bind 127.0.0.1\nsave ''\nappendonly yes\nappendfsync always\nauto-aof-rewrite-percentage 0\n";
    fs::write(dir.join("settings"), settings)?;
    Ok(command("redis-server", &format!("./settings --port {port}")))
}

/// Adds a private `epmd`, because RabbitMQ would leave its own running.
fn rabbitmq([client, epmd, distribution]: [u16; 3], dir: &Path) -> Result<Vec<Command>> {
    fs::write(dir.join("rabbitmq.conf"), format!("listeners.tcp.1 = 127.0.0.1:{client}\n"))?;
    fs::write(dir.join("plugins"), "[].\n")?;
    let mut server = command(Path::new(RABBITMQ).join("rabbitmq-server"), "-noinput");
    server
        .env("HOME", dir)
        .env("LANG", "C.UTF-8")
        .env("ERL_EPMD_PORT", epmd.to_string())
        .env("ERL_EPMD_ADDRESS", "127.0.0.1")
        .env("RABBITMQ_NODENAME", "compare@localhost")
        .env("RABBITMQ_DIST_PORT", distribution.to_string())
        .env("RABBITMQ_CONF_ENV_FILE", "/dev/null")
        .env("RABBITMQ_CONFIG_FILE", dir.join("rabbitmq"))
        .env("RABBITMQ_ENABLED_PLUGINS_FILE", dir.join("plugins"))
        .env("RABBITMQ_MNESIA_BASE", dir.join("mnesia"))
        .env("RABBITMQ_LOG_BASE", dir.join("log"))
        // Makes the script exec the server instead of running it as a child.
        .env("RABBITMQ_ALLOW_INPUT", "1");
    Ok(vec![server, command("epmd", &format!("-port {epmd} -address 127.0.0.1"))])
}
