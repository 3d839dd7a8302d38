//! Keeps the broker's `Catalog` read-only, and hands nothing more to code that only reads it.

use crate::broker_layers::ROOT;
use crate::tree::{files, strip_comments_and_strings};

/// The modules that may run the metadata layer, and so change the catalog.
const DRIVERS: [&str; 4] = ["metadata", "context", "node", "control"];

/// The signature and body of each function, from its name on.
fn functions(code: &str) -> impl Iterator<Item = (&str, &str)> {
    code.match_indices("fn ").filter_map(|(at, keyword)| {
        let (signature, rest) = code[at + keyword.len()..].split_once('{')?;
        let mut depth = 1;
        let end = rest.find(|c| {
            depth += i32::from(c == '{') - i32::from(c == '}');
            depth == 0
        })?;
        Some((signature, &rest[..end]))
    })
}

fn uses_only_the_catalog(body: &str) -> bool {
    let words: Vec<&str> = body
        .split(|c: char| !c.is_alphanumeric() && c != '_' && c != ',')
        .filter(|word| !word.is_empty())
        .collect();
    let uses = words.iter().filter(|word| word.trim_matches(',') == "ctx").count();
    uses > 0 && uses == words.windows(2).filter(|pair| matches!(pair, ["ctx", "meta" | "meta,"])).count()
}

/// `path` is relative to `ROOT`.
fn violations(path: &str, text: &str) -> Vec<String> {
    let code = strip_comments_and_strings(text);
    let mut found = Vec::new();
    let is_driver = DRIVERS.contains(&path.split(['/', '.']).next().unwrap());
    if !is_driver && [".dispatcher()", "&mut Catalog", "&mut ctx.meta"].iter().any(|it| code.contains(it)) {
        found.push(format!("{path}: may only read the catalog"));
    }
    for (signature, body) in functions(&code) {
        let name = signature.split(['(', '<']).next().unwrap();
        // All questions of a census share one signature.
        let is_question = name == "step" && signature.contains("&mut Self::Progress");
        if signature.contains("ctx: &") && !is_question && uses_only_the_catalog(body) {
            found.push(format!("{path}: `{name}` uses only `ctx.meta`, so it must take `&Catalog`"));
        }
        let changes_catalog = path.starts_with("metadata/catalog/") && signature.contains("mut self");
        if changes_catalog && code.contains(&format!("pub(crate) fn {signature}")) {
            found.push(format!("{path}: `{name}` changes the catalog, so only `metadata` may see it"));
        }
    }
    found
}

#[test]
fn readers_get_only_the_catalog() {
    let check = |file: &crate::tree::File| {
        let path = file.path.strip_prefix(ROOT).filter(|path| file.is_rust() && !path.contains("tests"))?;
        Some(violations(path, &file.text))
    };
    let found: Vec<String> = files().iter().filter_map(check).flatten().collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn rule_detects_violations() {
    for (path, code, count) in [
        ("read/mod.rs", "fn f(ctx: &Context) { g(&ctx.meta, 1); ctx\n.meta.cluster() } fn g() { ctx.rt }", 1),
        ("read/mod.rs", "fn f(ctx: &Context) { if ctx.meta.covers_ring() {} g(ctx, meta) }", 0),
        ("read/mod.rs", "fn f(ctx: &mut Context) { ctx.dispatcher().drain() }", 1),
        ("node.rs", "fn f(ctx: &mut Context) { ctx.dispatcher().drain() }", 0),
        ("metadata/catalog/mod.rs", "pub(crate) fn f(&mut self) {}", 1),
        ("metadata/catalog/mod.rs", "pub(super) fn f(&mut self) {}", 0),
    ] {
        assert_eq!(violations(path, code).len(), count, "{code}");
    }
}
