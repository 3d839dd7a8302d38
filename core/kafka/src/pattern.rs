//! The regular expressions with which KIP-848 consumers subscribe.

use regex_automata::dfa::{Automaton, StartKind, dense};
use regex_automata::nfa::thompson;
use regex_automata::util::{start, syntax};
use regex_automata::{Anchored, MatchKind};

/// Limits each automaton.
const AUTOMATON_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Limits the working memory of compiling, and with it the time.
const COMPILER_BYTES_MAX: usize = 256 * 1024;

/// A compiled expression. Matching takes one step per byte, whatever the expression.
#[derive(Debug)]
pub struct Pattern {
    expression: String,
    dfa: dense::DFA<Vec<u32>>,
}

impl Pattern {
    /// Accepts RE2's syntax without its Unicode classes: topic names are ASCII. Returns `None` for an
    /// expression that is invalid or too complex.
    #[must_use]
    pub fn new(expression: &str) -> Option<Self> {
        let config = dense::Config::new()
            .start_kind(StartKind::Anchored)
            .match_kind(MatchKind::All)
            .dfa_size_limit(Some(AUTOMATON_BYTES_MAX))
            .determinize_size_limit(Some(COMPILER_BYTES_MAX));
        dense::Builder::new()
            .configure(config)
            .syntax(syntax::Config::new().unicode(false).utf8(false))
            .thompson(thompson::Config::new().utf8(false).nfa_size_limit(Some(COMPILER_BYTES_MAX)))
            .build(&without_quotes(expression))
            .ok()
            .map(|dfa| Self { expression: expression.to_owned(), dfa })
    }

    /// What it was compiled from.
    #[must_use]
    pub fn expression(&self) -> &str {
        &self.expression
    }

    /// As in Kafka, the whole name must match.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        let dfa = &self.dfa;
        dfa.start_state(&start::Config::new().anchored(Anchored::Yes)).is_ok_and(|start| {
            dfa.is_match_state(
                dfa.next_eoi_state(name.bytes().fold(start, |at, byte| dfa.next_state(at, byte))),
            )
        })
    }
}

/// Rewrites `\Q...\E`, which Java's `Pattern.quote` makes and the library lacks.
fn without_quotes(mut expression: &str) -> String {
    let mut out = String::new();
    while let Some((before, after)) = expression.split_once(r"\Q") {
        let (quoted, rest) = after.split_once(r"\E").unwrap_or((after, ""));
        out.push_str(before);
        out.extend(quoted.bytes().map(|byte| format!(r"\x{byte:02x}")));
        expression = rest;
    }
    out + expression
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_name_must_match() {
        for (expression, yes, no) in [
            ("a|ab", "ab", "abc"),
            ("b.*?", "bcd", "abc"),
            (r"(^a.*)|(^b\d+$)", "b12", "b1x"),
            (r"(?i)\Qa.b\E\b[^x]", "A.b-", "axb-"),
        ] {
            let pattern = Pattern::new(expression).unwrap();
            assert!(pattern.matches(yes) && !pattern.matches(no), "{expression}");
        }
    }

    #[test]
    fn invalid_and_explosive_expressions_are_refused() {
        for expression in ["[", "a)|(b", "(?!a)b", ".*a.{40}", "((a{1000}){1000}){1000}"] {
            assert!(Pattern::new(expression).is_none(), "{expression}");
        }
    }
}
