//! Spells a translation as a `malachi cluster init` command, which chooses the ports, files and logins itself.

use super::draft::{Assignment, Draft};

const RETENTION: &str = "RETENTION_MAX_AGE_MS";
/// Those that the command takes for one node at a time.
const PER_NODE: [&str; 2] = ["KAFKA_BROKER_ID", "NODE_ATTRIBUTES"];

/// `shared` names the settings that suit every node, whatever its listeners are.
pub(super) fn add_step(draft: &mut Draft<'_>, shared: &[&str]) {
    let mut text = "Or, instead of using this file, let one command write the files of all nodes, with its \
                    own ports, certificates and logins."
        .to_owned();
    let own = draft.settings.iter().filter(|setting| PER_NODE.contains(&setting.name));
    let own = Vec::from_iter(own.map(|setting| flag("n1:", setting)));
    if !own.is_empty() {
        text = format!("{text} Add what differs for each node, as in {}.", own.join(" "));
    }
    let retention = draft.settings.iter().find(|setting| setting.name == RETENTION);
    if retention.is_none() {
        text.push_str(" It needs a default retention, and this file has none: choose DURATION with care.");
    }
    let retention = retention.map_or("DURATION", |setting| setting.value.as_str());
    let mut lines = vec![format!("malachi cluster init n1=HOST1 n2=HOST2 n3=HOST3 --retention {retention}")];
    for setting in &draft.settings {
        if shared.contains(&setting.name) && setting.name != RETENTION {
            lines.push(flag("", setting));
        }
    }
    draft.step(format!("{text}\n{}", lines.join(" \\\n  ")));
}

/// One `--set`, quoted for a shell.
fn flag(target: &str, setting: &Assignment) -> String {
    let value = types::text::quote(setting.value.replace('\n', " "));
    format!("--set {target}{}={value}", setting.name.to_ascii_lowercase())
}
