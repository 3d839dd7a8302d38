//! Keeps client protocols out of the broker's `write` and `read`, which know only ranges and offsets.

use crate::broker_layers::{layer, module_path};
use crate::tree::{files, strip_comments_and_strings};

/// Modules of protocol, session and consumer group types, wherever they appear in a path.
const MODULES: &[&str] = &["wire", "auth", "session", "request", "reply", "group", "groups"];
/// Such types that other modules export too.
const TYPE_PREFIXES: &[&str] = &["Session", "Group", "Member", "Generation", "Cursor", "Permissions"];
/// Ways to answer a client without naming a type.
const CALLS: &[&str] = &[".reply(", ".reason()", "Action::Reply", "Action::Push", "Action::StreamEnded"];

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// What follows each occurrence of `keyword`, up to the semicolon.
fn statements<'a>(code: &'a str, keyword: &'a str) -> impl Iterator<Item = &'a str> {
    let is_word = |(at, _): &(usize, &str)| !code[..*at].ends_with(|c: char| c.is_alphanumeric() || c == '_');
    code.match_indices(keyword)
        .filter(is_word)
        .map(|(at, _)| code[at + keyword.len()..].split(';').next().unwrap())
}

fn is_forbidden_type(word: &str) -> bool {
    TYPE_PREFIXES.iter().any(|prefix| word.starts_with(prefix))
}

fn is_forbidden_path(path: &str) -> bool {
    words(path).any(|word| MODULES.contains(&word) || is_forbidden_type(word))
}

/// The re-exports and aliases that give a forbidden item a second path.
fn disguises(code: &str) -> Vec<&str> {
    let mut tainted: Vec<&str> = Vec::new();
    for statement in statements(code, "use ").chain(statements(code, "type ")) {
        if words(statement).any(|word| MODULES.contains(&word) || tainted.contains(&word))
            || is_forbidden_path(statement) && !statement.contains('{')
        {
            let names = statement.split('=').next().unwrap();
            tainted.extend(words(names).filter(|word| word.starts_with(char::is_uppercase)));
        }
    }
    let exports = ["pub use ", "pub(crate) use ", "pub type ", "pub(crate) type "];
    let exports = exports.into_iter().flat_map(|keyword| statements(code, keyword));
    exports.filter(|it| is_forbidden_path(it) || words(it).any(|word| tainted.contains(&word))).collect()
}

/// `path` is a result of [`module_path`].
fn violations(path: &str, text: &str) -> Vec<String> {
    let code = strip_comments_and_strings(text);
    let module = words(path).next().unwrap();
    let mut found = Vec::new();
    if ["write", "read"].contains(&module) {
        found.extend(statements(&code, "use ").filter(|import| is_forbidden_path(import)));
        found.extend(MODULES.iter().filter(|it| statements(&code, &format!("{it}::")).count() > 0));
        found.extend(words(&code).filter(|word| is_forbidden_type(word)));
        found.extend(CALLS.iter().filter(|call| code.contains(**call)));
    } else if layer(module).is_some() && layer(module) < layer("read") && !is_forbidden_path(path) {
        found = disguises(&code);
    }
    found
        .iter()
        .map(|item| format!("{path}: `{item}` lets a client protocol into `write` or `read`"))
        .collect()
}

#[test]
fn write_and_read_know_no_client_protocol() {
    let check = |file: &crate::tree::File| Some(violations(module_path(&file.path)?, &file.text));
    let found: Vec<String> =
        files().iter().filter(|file| file.is_rust()).filter_map(check).flatten().collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn rule_detects_violations() {
    for (path, bad) in [
        ("write/mod.rs", "fn f(_: wire::Reason) {}"),
        ("write/mod.rs", "use wire as w;"),
        ("write/mod.rs", "use crate::api::{config, reply as r};"),
        ("read/mod.rs", "fn f(_: &Session) {}"),
        ("read/mod.rs", "fn f(_: types::GroupName) {}"),
        ("read/mod.rs", "fn f() { ctx.reply(id, result) }"),
        ("api/mod.rs", "pub use wire::Reason;"),
        ("api/mod.rs", "pub(crate) use session::*;"),
        ("runtime/mod.rs", "use wire::{Reason as R}; type A = R; pub(crate) type Error = A;"),
        ("context.rs", "use types::GroupName as Name; pub type Label = Name;"),
    ] {
        assert!(!violations(path, bad).is_empty(), "{bad}");
    }
    for (path, good) in [
        ("write/mod.rs", "fn f(reply: store::Reply) { let cause = request; } // wire::Reason"),
        ("context.rs", "use wire::Reason; use types::{GroupName, Offset}; pub type End = Offset;"),
        ("native/mod.rs", "pub use wire::Reason;"),
    ] {
        assert_eq!(violations(path, good), [""; 0]);
    }
}
