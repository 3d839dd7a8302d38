//! Selectors over node attributes, in the syntax of Kubernetes label selectors.
//!
//! ```text
//! selector = term ("," term)*
//! term     = key | "!" key | key ("=" | "==" | "!=") value | key ("in" | "notin") "(" value ("," value)* ")"
//! ```
//!
//! As in Kubernetes, `!=` and `notin` also match a node that lacks the attribute.

use std::fmt;
use std::str::FromStr;

/// Longest selector, bytes.
pub const SELECTOR_BYTES_MAX: usize = 1024;

/// A parsed selector, such as `disk=ssd,zone in (a,b),!spot`. It displays as it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector {
    text: Box<str>,
    terms: Vec<Term>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Term {
    key: Box<str>,
    /// Empty if any value matches.
    values: Vec<Box<str>>,
    is_negated: bool,
}

/// Where and why a selector does not parse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected {expected} at position {position}")]
pub struct ParseError {
    /// In characters, counted from 1.
    pub position: usize,
    pub expected: &'static str,
}

impl Selector {
    /// The number of terms that a node fails, given a lookup of its attributes. Zero means that it matches.
    pub fn unmet_terms<'a>(&self, attribute: impl Fn(&str) -> Option<&'a str>) -> usize {
        let is_unmet = |term: &&Term| {
            let is_listed = |value| term.values.is_empty() || term.values.iter().any(|it| &**it == value);
            attribute(&term.key).is_some_and(is_listed) == term.is_negated
        };
        self.terms.iter().filter(is_unmet).count()
    }
}

crate::encode_as!(Selector => blob, |it| it.text.as_bytes(), |text| str::from_utf8(&text).ok()?.parse().ok());

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl FromStr for Selector {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        if text.len() > SELECTOR_BYTES_MAX {
            return Err(ParseError { position: 1, expected: "a selector of at most 1024 bytes" });
        }
        let mut parser = Parser { text, rest: text };
        let terms = parser.list(Parser::term)?;
        if !parser.rest.is_empty() {
            return Err(parser.error("\",\" or the end"));
        }
        Ok(Self { text: text.into(), terms })
    }
}

/// Checks that `text` is a single attribute name.
pub fn check_key(text: &str) -> Result<(), ParseError> {
    let parser = Parser { text, rest: text.trim_start_matches(is_word_char) };
    if text.is_empty() || !parser.rest.is_empty() {
        return Err(parser.error("a single attribute name, such as zone,"));
    }
    Ok(())
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || "-_./:".contains(c)
}

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
}

impl Parser<'_> {
    fn error(&self, expected: &'static str) -> ParseError {
        ParseError { position: self.text.chars().count() - self.rest.chars().count() + 1, expected }
    }

    fn eat(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start_matches(' ');
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn word(&mut self, expected: &'static str) -> Result<Box<str>, ParseError> {
        self.rest = self.rest.trim_start_matches(' ');
        let (word, rest) =
            self.rest.split_at(self.rest.find(|c| !is_word_char(c)).unwrap_or(self.rest.len()));
        self.rest = rest;
        if word.is_empty() { Err(self.error(expected)) } else { Ok(word.into()) }
    }

    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Result<T, ParseError>) -> Result<Vec<T>, ParseError> {
        let mut items = vec![item(self)?];
        while self.eat(",") {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn term(&mut self) -> Result<Term, ParseError> {
        let is_negated = self.eat("!");
        let key = self.word("an attribute name")?;
        if is_negated {
            return Ok(Term { key, values: Vec::new(), is_negated });
        }
        let operator = ["==", "=", "!=", "in", "notin"].into_iter().find(|operator| self.eat(operator));
        let values = match operator {
            Some("in" | "notin") => self.set()?,
            Some(_) => vec![self.word("a value")?],
            None if self.rest.is_empty() || self.rest.starts_with(',') => Vec::new(),
            None => return Err(self.error("\"=\", \"!=\", \"in\", \"notin\" or \",\"")),
        };
        Ok(Term { key, values, is_negated: matches!(operator, Some("!=" | "notin")) })
    }

    fn set(&mut self) -> Result<Vec<Box<str>>, ParseError> {
        if !self.eat("(") {
            return Err(self.error("\"(\""));
        }
        let values = self.list(|parser| parser.word("a value"))?;
        if self.eat(")") { Ok(values) } else { Err(self.error("\",\" or \")\"")) }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn terms_match_as_in_kubernetes() {
        let node = |key: &str| [("disk", "ssd"), ("zone", "b")].iter().find(|it| it.0 == key).map(|it| it.1);
        for (text, unmet) in [
            ("disk=ssd,zone in (a,b),!spot", 0),
            (" disk == ssd , zone notin(a, c) , disk ", 0),
            ("rack!=1,rack notin (1)", 0),
            ("disk=hdd,zone=b", 1),
            ("spot,!disk,disk!=ssd,rack in (1),zone notin (b)", 5),
        ] {
            assert_eq!(text.parse::<Selector>().unwrap().unmet_terms(node), unmet, "{text}");
        }
    }

    #[test]
    fn errors_give_their_position() {
        let cases =
            [("", 1), ("a=", 3), ("a=b,", 5), ("a in b", 6), ("a in (b", 8), ("a in ()", 7), ("!a=b", 3)];
        for (text, position) in cases.into_iter().chain([("é>1", 2), ("a=b && c", 5), ("a\n", 2)]) {
            assert_eq!(text.parse::<Selector>().unwrap_err().position, position, "{text}");
        }
        assert_eq!((check_key("k8s.io/zone"), check_key("disk=ssd").unwrap_err().position), (Ok(()), 5));
    }
}
