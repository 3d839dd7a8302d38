//! Reads the structure of an expression as RE2/J 1.8 does: groups, flags, alternatives and repetitions.
//!
//! Only whether a whole name matches is ever asked, so captures and greediness are checked and then dropped.

use regex_syntax::hir::{Hir, Look, Repetition};
use types::collections::SortedSet;

use super::class::Classes;
use super::{Names, PatternError};

/// The longest string that Kafka's protocol carries.
const EXPRESSION_BYTES_MAX: usize = i16::MAX as usize;
/// Groups and repetitions within each other. The library's compiler is recursive.
const DEPTH_MAX: usize = 200;
/// RE2's limit for each number in `{2,5}`.
const COUNT_MAX: u32 = 1000;

/// The part of an expression that is still to be read.
pub(super) struct Text<'a>(pub(super) &'a str);

impl<'a> Text<'a> {
    /// Consumes `prefix` if it comes next.
    pub(super) fn skip(&mut self, prefix: &str) -> bool {
        let Some(rest) = self.0.strip_prefix(prefix) else { return false };
        self.0 = rest;
        true
    }

    /// Consumes a character that must be there.
    pub(super) fn take(&mut self) -> Result<char, PatternError> {
        let mut characters = self.0.chars();
        let first = characters.next().ok_or(PatternError::Invalid)?;
        self.0 = characters.as_str();
        Ok(first)
    }

    /// Consumes everything up to and including `end`, and returns what precedes that.
    pub(super) fn take_until(&mut self, end: &str) -> Result<&'a str, PatternError> {
        let (before, rest) = self.0.split_once(end).ok_or(PatternError::Invalid)?;
        self.0 = rest;
        Ok(before)
    }
}

#[derive(Clone, Copy, Default)]
struct Flags {
    ignores_case: bool,
    is_multiline: bool,
    dot_matches_newline: bool,
}

/// Something that a repetition can follow.
struct Item {
    tree: Hir,
    depth: usize,
}

/// A group that is still open, or the whole expression.
#[derive(Default)]
struct Group {
    flags: Flags,
    alternatives: Vec<Hir>,
    /// That of the deepest item in `alternatives`.
    depth: usize,
    /// The alternative that is being read.
    items: Vec<Item>,
}

impl Group {
    fn end_alternative(&mut self) {
        let mut trees = Vec::new();
        for item in self.items.drain(..) {
            self.depth = self.depth.max(item.depth);
            trees.push(item.tree);
        }
        self.alternatives.push(Hir::concat(trees));
    }

    fn close(mut self) -> Item {
        self.end_alternative();
        Item { tree: Hir::alternation(self.alternatives), depth: self.depth + 1 }
    }
}

#[derive(Clone, Copy)]
struct Counts {
    min: u32,
    max: Option<u32>,
}

struct Parser<'a> {
    text: Text<'a>,
    names: Names,
    classes: Classes,
    group: Group,
    /// The groups around `group`, the outermost first.
    outer: Vec<Group>,
    group_names: SortedSet<&'a str>,
}

pub(super) fn parse(expression: &str, names: Names) -> Result<Hir, PatternError> {
    if expression.len() > EXPRESSION_BYTES_MAX {
        return Err(PatternError::TooComplex);
    }
    let mut parser = Parser {
        text: Text(expression),
        names,
        classes: Classes::new(names),
        group: Group::default(),
        outer: Vec::new(),
        group_names: SortedSet::new(),
    };
    let mut follows_repetition = false;
    while !parser.text.0.is_empty() {
        // RE2/J refuses a repetition directly after another, and also after a literal brace.
        let may_be_repetition = parser.text.0.starts_with(['*', '+', '?', '{']);
        match parser.counts()? {
            Some(_) if follows_repetition => return Err(PatternError::Invalid),
            Some(counts) => parser.repeat(counts)?,
            None => parser.token()?,
        }
        follows_repetition = may_be_repetition;
    }
    if !parser.outer.is_empty() {
        return Err(PatternError::Invalid);
    }
    Ok(parser.group.close().tree)
}

impl Parser<'_> {
    /// Reads anything but a repetition.
    fn token(&mut self) -> Result<(), PatternError> {
        let flags = self.group.flags;
        let tree = match self.text.take()? {
            '(' => return self.open_group(),
            ')' => return self.close_group(),
            '\\' => return self.escape(),
            '|' => {
                self.group.end_alternative();
                return Ok(());
            }
            '^' => Hir::look(if flags.is_multiline { Look::StartLF } else { Look::Start }),
            '$' => Hir::look(if flags.is_multiline { Look::EndLF } else { Look::End }),
            '.' => self.classes.dot(flags.dot_matches_newline),
            '[' => self.classes.bracketed(&mut self.text, flags.ignores_case)?,
            other => self.classes.literal(other.into(), flags.ignores_case)?,
        };
        self.push(Item { tree, depth: 0 })
    }

    /// Reads what follows a backslash.
    fn escape(&mut self) -> Result<(), PatternError> {
        let tree = if self.text.skip("Q") {
            return self.quotation();
        } else if self.text.skip("A") {
            Hir::look(Look::Start)
        } else if self.text.skip("z") {
            Hir::look(Look::End)
        } else if self.text.skip("b") {
            Hir::look(Look::WordAscii)
        } else if self.text.skip("B") {
            Hir::look(Look::WordAsciiNegate)
        } else {
            self.classes.escaped(&mut self.text, self.group.flags.ignores_case)?
        };
        self.push(Item { tree, depth: 0 })
    }

    /// Reads what follows `\Q`. A repetition after it applies to its last character.
    fn quotation(&mut self) -> Result<(), PatternError> {
        while !self.text.0.is_empty() && !self.text.skip(r"\E") {
            let tree = self.classes.literal(self.text.take()?.into(), self.group.flags.ignores_case)?;
            self.push(Item { tree, depth: 0 })?;
        }
        Ok(())
    }

    fn push(&mut self, item: Item) -> Result<(), PatternError> {
        if item.depth > DEPTH_MAX {
            return Err(PatternError::TooComplex);
        }
        self.group.items.push(item);
        Ok(())
    }

    /// Reads what follows an opening parenthesis, which may only set flags.
    fn open_group(&mut self) -> Result<(), PatternError> {
        let mut flags = self.group.flags;
        if self.text.skip("?P<") || self.text.skip("?<") {
            let name = self.text.take_until(">")?;
            let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            if name.is_empty() || !is_word || !self.group_names.insert(name) {
                return Err(PatternError::Invalid);
            }
        } else if self.text.skip("?") {
            flags = self.flags()?;
            if self.text.take()? == ')' {
                self.group.flags = flags;
                return Ok(());
            }
        }
        let inner = Group { flags, ..Group::default() };
        self.outer.push(std::mem::replace(&mut self.group, inner));
        Ok(())
    }

    /// Reads flags such as `i-s`, up to a colon or a closing parenthesis.
    fn flags(&mut self) -> Result<Flags, PatternError> {
        let mut flags = self.group.flags;
        let mut is_on = true;
        while !self.text.0.starts_with([':', ')']) {
            match self.text.take()? {
                'i' => flags.ignores_case = is_on,
                'm' => flags.is_multiline = is_on,
                's' => flags.dot_matches_newline = is_on,
                'U' => {}
                '-' if is_on && !self.text.0.starts_with([':', ')']) => is_on = false,
                _ => return Err(PatternError::Invalid),
            }
        }
        Ok(flags)
    }

    fn close_group(&mut self) -> Result<(), PatternError> {
        let outer = self.outer.pop().ok_or(PatternError::Invalid)?;
        let inner = std::mem::replace(&mut self.group, outer);
        self.push(inner.close())
    }

    /// Reads a repetition, if one comes next. Braces around anything but numbers are literal.
    fn counts(&mut self) -> Result<Option<Counts>, PatternError> {
        let counts = if self.text.skip("*") {
            Counts { min: 0, max: None }
        } else if self.text.skip("+") {
            Counts { min: 1, max: None }
        } else if self.text.skip("?") {
            Counts { min: 0, max: Some(1) }
        } else if let Some(counts) = counts_in_braces(&mut self.text) {
            counts
        } else {
            return Ok(None);
        };
        if !(counts.min..=COUNT_MAX).contains(&counts.max.unwrap_or(counts.min)) {
            return Err(PatternError::Invalid);
        }
        self.text.skip("?");
        Ok(Some(counts))
    }

    /// The NFA has a copy of the item for each count, so this drops the counts that no name is long enough to reach.
    fn repeat(&mut self, counts: Counts) -> Result<(), PatternError> {
        let item = self.group.items.pop().ok_or(PatternError::Invalid)?;
        let bytes_max = self.names.bytes_max;
        let tree = Hir::repetition(Repetition {
            // Beyond this, one round matches nothing, and can be repeated at will.
            min: counts.min.min(bytes_max + 1),
            max: counts.max.filter(|max| *max < bytes_max),
            greedy: true,
            sub: Box::new(item.tree),
        });
        let is_too_long = tree.properties().minimum_len().is_some_and(|bytes| bytes > bytes_max as usize);
        self.push(Item { tree: if is_too_long { Hir::fail() } else { tree }, depth: item.depth + 1 })
    }
}

/// Consumes `{2}`, `{2,}` or `{2,5}`, or else nothing.
fn counts_in_braces(text: &mut Text<'_>) -> Option<Counts> {
    let mut ahead = Text(text.0.strip_prefix('{')?);
    let min = number(&mut ahead)?;
    let max = if !ahead.skip(",") {
        Some(min)
    } else if ahead.0.starts_with('}') {
        None
    } else {
        Some(number(&mut ahead)?)
    };
    text.0 = ahead.0.strip_prefix('}')?;
    Some(Counts { min, max })
}

/// Digits with a leading zero are no number.
fn number(text: &mut Text<'_>) -> Option<u32> {
    let (digits, rest) = text.0.split_at(text.0.bytes().take_while(u8::is_ascii_digit).count());
    if digits.is_empty() || (digits.len() > 1 && digits.starts_with('0')) {
        return None;
    }
    text.0 = rest;
    Some(digits.parse().unwrap_or(u32::MAX))
}
