//! Makes the author of a command decide whether it can be undone.

use std::collections::BTreeMap;

use clap::{Command, CommandFactory};

/// With some or all of their options, these do what no other command undoes, or take a risk. Each has a
/// [`Consent`](super::Consent), and must use it before it changes anything.
const ASKS: &str = "
    cluster: recover remove scale-down
    cluster flag: enable
    config: set unset
    data: rebuild-meta recover
    group: delete replay reset skip split
    import: force-finish kafka
    policy: bind define delete unbind
    profile: delete
    range: split
    tier: disable drop-manifest recall take-over
    topic: accept-loss alter delete delete-key purge seal
    transaction: abort
    upgrade: finalize
    user: delete
    : loadtest restore";

/// These change nothing, only add something, or are undone by another command.
const NEVER_ASKS: &str = "
    acl: add check grant list remove revoke
    backup: create list verify
    cert: client init node renew
    client: list
    cluster: add drain init status undrain
    cluster: health rebalance reshard ring wait
    cluster flag: list
    cluster local: add kill run start
    config: check from-kafka get show
    data: export inspect verify
    debug: bundle
    explain: balance group node partition range topic
    node: describe list
    group: create describe evict list
    import: acls
    policy: get list
    profile: create list set show use
    quota: list set unset
    range: list merge
    segment: ls verify
    tier: backup enable status
    topic: create describe list partitions trash undelete
    transaction: list
    upgrade: check status
    user: create export import list passwd perms role unlock
    : completions consume doctor health produce server subscribe version";

fn names_in(table: &str) -> Vec<String> {
    let mut names = Vec::new();
    for (parent, children) in table.lines().filter_map(|line| line.split_once(':')) {
        for child in children.split_whitespace() {
            names.push(format!("{parent} {child}").trim().to_owned());
        }
    }
    names
}

/// Notes for each command below `parent` whether it takes `--yes`.
fn collect(parent: &Command, prefix: &str, has_yes: &mut BTreeMap<String, bool>) {
    for command in parent.get_subcommands() {
        let name = format!("{prefix}{}", command.get_name());
        if command.has_subcommands() {
            collect(command, &format!("{name} "), has_yes);
        } else {
            has_yes.insert(name, command.get_arguments().any(|option| option.get_long() == Some("yes")));
        }
    }
}

#[test]
fn every_command_asks_or_is_known_to_need_no_question() {
    let mut has_yes = BTreeMap::new();
    collect(&crate::Cli::command(), "", &mut has_yes);
    for (table, asks) in [(ASKS, true), (NEVER_ASKS, false)] {
        for name in names_in(table) {
            assert_eq!(has_yes.remove(&name), Some(asks), "whether `{name}` takes --yes");
        }
    }
    assert!(has_yes.is_empty(), "can these be undone? Add them to a table above: {:?}", has_yes.keys());
}
