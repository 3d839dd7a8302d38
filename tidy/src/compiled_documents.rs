//! Keeps documents out of the programs that `make certify` runs, because a change of documents voids only its stage
//! `docs`.

use crate::tree::files;

/// They compile a document into a test of `make test`, or into a benchmark.
const ALLOWED: [&str; 4] = [
    "bench/compare/src/report.rs",
    "core/wire/tests/docs.rs",
    "edge/cli/tests/program/security/deny/http_forms.rs",
    "edge/client/src/lib.rs",
];

fn includes_a_document(code: &str) -> bool {
    let calls = ["include_str!(", "include_bytes!("].into_iter().flat_map(|name| code.split(name).skip(1));
    let mut arguments = calls.filter_map(|rest| rest.split([';', '}']).next());
    arguments.any(|argument| argument.contains(".md\"") || argument.contains("/docs/"))
}

#[test]
fn no_certified_program_includes_a_document() {
    for file in files().iter().filter(|file| file.is_rust() && file.path != file!()) {
        let is_allowed = ALLOWED.contains(&file.path.as_str());
        assert_eq!(
            includes_a_document(&file.text),
            is_allowed,
            "{}: see xtask/src/certify/inputs.rs",
            file.path
        );
    }
}

#[test]
fn rule_detects_violations() {
    assert!(includes_a_document("const HELP: &str = include_str!(\"../help.md\");"));
    assert!(includes_a_document("include_bytes!(\n    \"../../docs/reference/openapi.json\"\n);"));
    assert!(!includes_a_document("const PAGE: &str = include_str!(\"login.html\"); // \"a.md\""));
}
