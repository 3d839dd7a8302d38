//! Rejects everyday paraphrases of standard technical terms.

use crate::tree::files;

/// Each banned phrase, and what to write instead.
const BANNED: [(&str, &str); 8] = [
    ("whoever", "the subject: the leader, the caller, the client"),
    ("on its way", "in flight"),
    ("on their way", "in flight"),
    ("made anew", "rebuilt"),
    ("by and by", "periodically"),
    ("stands still", "is paused"),
    ("wants a person", "needs operator action"),
    ("planted bug", "mutant"),
];

fn violations(path: &str, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (number, line) in (1..).zip(text.to_lowercase().lines()) {
        for (phrase, instead) in BANNED.iter().filter(|(phrase, _)| line.contains(phrase)) {
            found.push(format!("{path}:{number}: replace \"{phrase}\" ({instead})"));
        }
    }
    found
}

#[test]
fn text_uses_standard_terms() {
    let is_golden_data = |path: &str| path.contains("golden") && !path.ends_with(".rs");
    let checked = files().into_iter().filter(|file| file.path != file!() && !is_golden_data(&file.path));
    let found: Vec<String> = checked.flat_map(|file| violations(&file.path, &file.text)).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn rule_detects_violations() {
    assert_eq!(violations("a.md", "Whoever leads\nThe leader\nA request on its way").len(), 2);
}
