//! Bans print macros in library code, placeholder macros and ignored tests that `make test` would never run.

use crate::capabilities;
use crate::tree::{files, strip_comments_and_strings};

/// Directories whose code may print.
const MAY_PRINT: [&str; 5] = ["edge/client/examples/", "edge/cli/", "sim/", "bench/", "xtask/"];
const PRINTS: [&str; 4] = ["println!", "eprintln!", "print!", "eprint!"];
const BANNED: [&str; 3] = ["dbg!", "todo!", "unimplemented!"];

fn violations(path: &str, text: &str) -> Vec<String> {
    let prints = if MAY_PRINT.iter().any(|prefix| path.starts_with(prefix)) { &[][..] } else { &PRINTS };
    let mut found = Vec::new();
    for (number, (line, source)) in strip_comments_and_strings(text).lines().zip(text.lines()).enumerate() {
        // The simulator needs nothing from the machine, so its ignored tests get no second pass.
        let is_runnable = || {
            !path.starts_with("sim/") && source.split('"').nth(1).and_then(capabilities::required).is_some()
        };
        if line.contains("#[ignore") && !is_runnable() {
            found.push(format!(
                "{path}:{}: ignore reason must be \"needs ...\"; see xtask/src/capabilities.rs",
                number + 1
            ));
        }
        for word in prints.iter().chain(&BANNED).filter(|word| has_word(line, word)) {
            found.push(format!("{path}:{}: {word} is not allowed here", number + 1));
        }
    }
    found
}

/// Whether `word` occurs in `line` other than as the suffix of an identifier.
fn has_word(line: &str, word: &str) -> bool {
    let starts_word = |at: usize| !line[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_');
    line.match_indices(word).any(|(at, _)| starts_word(at))
}

#[test]
fn no_stray_prints_todos_or_ignored_tests() {
    let found: Vec<String> = files()
        .iter()
        .filter(|file| file.is_rust())
        .flat_map(|file| violations(&file.path, &file.text))
        .collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn rule_detects_violations() {
    let core = "core/types/src/lib.rs";
    for bad in [
        "fn f() { println!(\"x\"); }",
        "    eprintln!()",
        "dbg!(1)",
        "todo!()",
        "unimplemented!()",
        "#[ignore]\n#[test]",
        "#[ignore = \"needs netns, luck\"]",
    ] {
        assert_eq!(violations(core, bad).len(), 1, "{bad}");
    }
    assert_eq!(violations("edge/cli/src/print.rs", "print!(); #[ignore = \"slow\"]").len(), 1);
    assert!(violations(core, "#[ignore = \"needs netns, tmpfs\"]").is_empty());
    assert!(violations(core, "// println! is not for us\nlet word = \"todo!\";").is_empty());
}
