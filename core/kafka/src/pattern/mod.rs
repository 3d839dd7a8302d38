//! The regular expressions that Kafka's brokers take from clients: KIP-848 subscriptions, and the filter of
//! ListTransactions. Kafka compiles them with RE2/J.
//!
//! The library's own syntax differs from RE2's in many details, and gives `[a&&b]` another meaning. So [`syntax`] reads
//! an expression into the library's tree, and the library matches that with a lazy DFA.

mod class;
mod syntax;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_automata::{Anchored, Input, MatchKind};

/// Limits the NFA, and with it the time of compiling and of each byte that is matched.
const NFA_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Room for DFA states.
const CACHE_BYTES: usize = 2 * 1024 * 1024;
/// The cache also holds the working sets of the search.
const CACHE_BYTES_PER_NFA_STATE: usize = 32;
/// The work of building DFA states grows with their size, so this bounds the work of a [`Matcher`].
const CACHE_FILLS_MAX: usize = 16;
/// An NFA of this size is fast enough even if the cache never helps.
const SMALL_NFA_STATES_MAX: usize = 256;

/// Why an expression cannot be used. The text is meant for the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    #[error("the regular expression is not valid in RE2's syntax")]
    Invalid,
    #[error("the regular expression is too complex")]
    TooComplex,
}

/// What is known of the names that a pattern is for. Whatever cannot match such a name is left out of the automaton.
#[derive(Clone, Copy, Debug)]
struct Names {
    is_ascii: bool,
    bytes_max: u32,
}

/// A compiled expression. As in Kafka, a whole name must match.
#[derive(Debug)]
pub struct Pattern {
    expression: String,
    dfa: DFA,
}

impl Pattern {
    /// Compiles an expression for any of Kafka's strings, which have at most 32,767 bytes.
    pub fn new(expression: &str) -> Result<Self, PatternError> {
        Self::compile(expression, Names { is_ascii: false, bytes_max: i16::MAX as u32 })
    }

    /// Compiles an expression for topic names only. They are short and ASCII, so that far fewer are too complex.
    pub fn for_topics(expression: &str) -> Result<Self, PatternError> {
        let bytes_max = types::limits::TOPIC_NAME_BYTES_MAX as u32;
        Self::compile(expression, Names { is_ascii: true, bytes_max })
    }

    fn compile(expression: &str, names: Names) -> Result<Self, PatternError> {
        let tree = syntax::parse(expression, names)?;
        let nfa_config = thompson::Config::new()
            .utf8(false)
            .which_captures(WhichCaptures::None)
            .nfa_size_limit(Some(NFA_BYTES_MAX));
        let nfa = thompson::Compiler::new().configure(nfa_config).build_from_hir(&tree);
        let nfa = nfa.map_err(|_| PatternError::TooComplex)?;
        let dfa_config = DFA::config()
            .match_kind(MatchKind::All)
            .cache_capacity(CACHE_BYTES + CACHE_BYTES_PER_NFA_STATE * nfa.states().len())
            .skip_cache_capacity_check(true);
        let dfa = DFA::builder().configure(dfa_config).build_from_nfa(nfa);
        Ok(Self { expression: expression.to_owned(), dfa: dfa.map_err(|_| PatternError::TooComplex)? })
    }

    /// What it was compiled from.
    #[must_use]
    pub fn expression(&self) -> &str {
        &self.expression
    }

    /// Takes at most one step for each byte of `name` and each state of the NFA. For a client's expression and many
    /// names, use a [`Matcher`].
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        self.search(&mut self.dfa.create_cache(), name)
    }

    fn search(&self, cache: &mut Cache, name: &str) -> bool {
        let input = Input::new(name).anchored(Anchored::Yes);
        // The DFA is not configured to give up, so there is no error.
        let longest = self.dfa.try_search_fwd(cache, &input).ok().flatten();
        longest.is_some_and(|found| found.offset() == name.len())
    }
}

/// Matches many names with one pattern, in bounded memory and time. Most bytes take a single step.
#[derive(Debug)]
pub struct Matcher {
    pattern: Pattern,
    cache: Cache,
}

impl Matcher {
    #[must_use]
    pub fn new(pattern: Pattern) -> Self {
        Self { cache: pattern.dfa.create_cache(), pattern }
    }

    /// Fails with `TooComplex` once the earlier names have used up the time that one request may take.
    pub fn matches(&mut self, name: &str) -> Result<bool, PatternError> {
        let is_small = self.pattern.dfa.get_nfa().states().len() <= SMALL_NFA_STATES_MAX;
        if !is_small && self.cache.clear_count() >= CACHE_FILLS_MAX {
            return Err(PatternError::TooComplex);
        }
        Ok(self.pattern.search(&mut self.cache, name))
    }
}
