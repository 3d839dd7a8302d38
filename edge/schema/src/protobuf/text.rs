//! Reduces the text of a `.proto` file, so that its syntax tree has a known size.
//!
//! Comments, long strings and the options in square brackets go, because decoding needs none of them. The parser
//! would copy such options for every range of an `extensions` statement.

use crate::limits::{Memory, NAME_BYTES_MAX, check_name};
use crate::{Result, invalid};

/// The parser's memory for one token.
const TOKEN_BYTES: usize = 192;

pub(super) fn reduce(text: &str, memory: &mut Memory) -> Result<String> {
    let mut rest = text;
    let mut reduced = String::new();
    let mut open_brackets = 0_usize;
    // Where the current statement said `extend`. The parser copies the name after it for every field.
    let mut extend_at = None;
    while !rest.is_empty() {
        let (token, after) = rest.split_at(token_length(rest)?);
        rest = after;
        open_brackets += usize::from(token == "[");
        let is_comment = ["//", "/*", "#"].iter().any(|start| token.starts_with(start));
        if open_brackets > 0 || is_comment || token.trim().is_empty() {
            open_brackets -= usize::from(token == "]");
            if !reduced.is_empty() && !reduced.ends_with(' ') {
                reduced.push(' ');
            }
            continue;
        }
        let is_long_string = token.starts_with(['"', '\'']) && token.len() > NAME_BYTES_MAX;
        let token = if is_long_string { "''" } else { token };
        check_name(token.len())?;
        memory.charge(TOKEN_BYTES + token.len())?;
        match (token, extend_at) {
            (";" | "{", _) => extend_at = None,
            (_, Some(start)) => check_name(reduced.len() + token.len() - start)?,
            ("extend", None) => extend_at = Some(reduced.len()),
            _ => {}
        }
        reduced.push_str(token);
    }
    Ok(reduced)
}

/// The bytes of the comment, string, word or single character at the start of `text`.
fn token_length(text: &str) -> Result<usize> {
    let is_in_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    if text.starts_with("//") || text.starts_with('#') {
        return Ok(text.find('\n').unwrap_or(text.len()));
    }
    if let Some(comment) = text.strip_prefix("/*") {
        return comment
            .find("*/")
            .map(|end| end + "/**/".len())
            .ok_or_else(|| invalid("a comment has no end"));
    }
    match text.chars().next().unwrap_or_default() {
        quote @ ('"' | '\'') => string_length(text, quote),
        first if is_in_word(first) => Ok(text.find(|c| !is_in_word(c)).unwrap_or(text.len())),
        first => Ok(first.len_utf8()),
    }
}

fn string_length(text: &str, quote: char) -> Result<usize> {
    let mut is_escaped = false;
    for (index, c) in text.char_indices().skip(1).take_while(|(_, c)| *c != '\n') {
        if c == quote && !is_escaped {
            return Ok(index + 1);
        }
        is_escaped = c == '\\' && !is_escaped;
    }
    Err(invalid("a string has no end"))
}
