//! What `cluster local run` prints once the nodes are up: their addresses, and commands to paste.

use std::collections::BTreeMap;
use std::path::Path;

use types::text::quote;

use super::DEFAULT_DIR;
use super::layout::{DEFAULT_PORT, HOST, Layout, NodeNumber};
use super::node::Node;

/// `running` must not be empty.
pub(super) fn text(program: &Path, layout: &Layout, running: &BTreeMap<NodeNumber, Node>) -> String {
    let mut lines = vec![String::new(), "NODE  ZONE  KAFKA            NATIVE           LOG".to_owned()];
    for number in running.keys() {
        let ports = layout.ports(*number);
        let name = number.to_string();
        let kafka = format!("{HOST}:{}", ports.kafka);
        let native = format!("{HOST}:{}", ports.client);
        let log = layout.log_file(*number);
        lines.push(format!("{name:6}{:6}{kafka:17}{native:17}{}", number.zone(), log.display()));
    }
    let first = running.keys().next().copied().unwrap_or(NodeNumber::FIRST);
    let ports = layout.ports(first);
    lines.push(format!("\nKafka clients connect to {HOST}:{} without a login.", ports.kafka));
    lines.push(if crate::command::server::has_console() {
        format!(
            "The web console is at http://localhost:{} (user admin, default password admin123).",
            ports.console
        )
    } else {
        "This binary was built without the web console, which needs Node.js and npm.".to_owned()
    });
    lines.push("Ctrl-C stops all nodes. In another terminal, try:\n".to_owned());
    // Clients start at the first node, so the example spares it.
    let victim = running.keys().nth(1).copied().unwrap_or(first);
    for command in commands(program, layout, ports.client, victim) {
        lines.push(format!("    {command}"));
    }
    lines.join("\n") + "\n"
}

fn commands(program: &Path, layout: &Layout, port: u16, victim: NodeNumber) -> Vec<String> {
    let mut commands = Vec::new();
    if let Ok(dir) = std::env::current_dir() {
        commands.push(format!("cd {}", quote(dir.display())));
    }
    if let Some(dir) = program.parent() {
        commands.push(format!("export PATH={}:\"$PATH\"", quote(dir.display())));
    }
    if port != DEFAULT_PORT {
        commands.push(format!("export MALACHI_PORT={port}"));
    }
    let malachi = quote(program.file_name().map_or(program, Path::new).display());
    let dir = if layout.dir == Path::new(DEFAULT_DIR) {
        String::new()
    } else {
        format!(" --dir {}", quote(layout.dir.display()))
    };
    commands.push(format!("{malachi} cluster local add{dir}"));
    commands.push(format!("{malachi} cluster local kill {victim}{dir}"));
    commands.push(format!("{malachi} cluster status"));
    commands.push(format!("{malachi} cluster local start {victim}{dir}"));
    commands
}
