//! Rewrites the parts of Java's regular expressions that `regex_lite` lacks: `\Q..\E`, octal escapes, `\p` classes,
//! nested classes, `&&`, and a hyphen after a class. Kafka's principal mapping rules have Java's syntax, and not RE2's.
//!
//! Look-around, backreferences and possessive repetitions need backtracking, and are not supported.

use regex_syntax::hir::{Class, Hir, HirKind};

const ASCII_CLASSES: [&str; 13] = [
    "Alnum", "Alpha", "ASCII", "Blank", "Cntrl", "Digit", "Graph", "Lower", "Print", "Punct", "Space",
    "Upper", "XDigit",
];

/// One character, or one escape sequence.
enum Token {
    /// Its meaning depends on whether it is in a class.
    Plain(char),
    Literal(char),
    /// In the syntax of `regex_syntax`.
    Class(String),
    /// An escape that both libraries read as Java does, such as `\t` or `\b`.
    Escape(char),
}

/// `None` if the expression is malformed, or has a part that cannot be rewritten.
pub(super) fn translate(expression: &str) -> Option<String> {
    let tokens = tokens_of(expression)?;
    let mut rest = tokens.as_slice();
    let mut out = String::new();
    while let Some(token) = rest.split_off_first() {
        match token {
            Token::Plain('[') => {
                // The negation stays outside, so that it applies after `(?i)` has added the other cases.
                let is_negated = matches!(rest.first(), Some(Token::Plain('^')));
                rest = &rest[usize::from(is_negated)..];
                let ranges = ranges_of(&bracketed(&mut rest)?)?;
                out += &format!("[{}{ranges}]", if is_negated { "^" } else { "" });
            }
            // The library would take a possessive `+` for a second repetition, and match more.
            Token::Plain('*' | '+' | '?') if matches!(rest.first(), Some(Token::Plain('+'))) => return None,
            Token::Plain(character) => out.push(*character),
            Token::Literal(character) => out += &literal(*character),
            Token::Class(class) => out += &format!("[{}]", ranges_of(class)?),
            Token::Escape(letter) => out.extend(['\\', *letter]),
        }
    }
    Some(out)
}

fn tokens_of(mut text: &str) -> Option<Vec<Token>> {
    let mut tokens = Vec::new();
    while let Some(character) = take(&mut text) {
        if character != '\\' {
            tokens.push(Token::Plain(character));
        } else if let Some(rest) = text.strip_prefix('Q') {
            let (quoted, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
            tokens.extend(quoted.chars().map(Token::Literal));
            text = after;
        } else {
            tokens.push(escape(&mut text)?);
        }
    }
    Some(tokens)
}

fn take(text: &mut &str) -> Option<char> {
    let mut characters = text.chars();
    let first = characters.next()?;
    *text = characters.as_str();
    Some(first)
}

/// Reads what follows a backslash.
fn escape(text: &mut &str) -> Option<Token> {
    let letter = take(text)?;
    let class = match letter {
        'd' | 'D' => "[:digit:]".to_owned(),
        's' | 'S' => "[:space:]".to_owned(),
        'w' | 'W' => "[:word:]".to_owned(),
        'p' | 'P' => named_class(text)?,
        '0' => {
            let digits_max = if text.starts_with(['0', '1', '2', '3']) { 3 } else { 2 };
            let digits = text.chars().take(digits_max).take_while(|digit| digit.is_digit(8)).count();
            return code_point(text, digits, 8);
        }
        'x' if !text.starts_with('{') => return code_point(text, 2, 16),
        'u' => return code_point(text, 4, 16),
        _ if letter.is_ascii_alphanumeric() => return Some(Token::Escape(letter)),
        _ => return Some(Token::Literal(letter)),
    };
    Some(Token::Class(format!("[{}{class}]", if letter.is_ascii_uppercase() { "^" } else { "" })))
}

fn code_point(text: &mut &str, digits: usize, radix: u32) -> Option<Token> {
    let (number, rest) = text.split_at_checked(digits)?;
    *text = rest;
    char::from_u32(u32::from_str_radix(number, radix).ok()?).map(Token::Literal)
}

/// Reads what follows `\p`. Java's POSIX classes are ASCII.
fn named_class(text: &mut &str) -> Option<String> {
    let Some(braced) = text.strip_prefix('{') else { return Some(format!(r"\p{}", take(text)?)) };
    let (name, rest) = braced.split_once('}')?;
    *text = rest;
    if ASCII_CLASSES.contains(&name) {
        return Some(format!("[:{}:]", name.to_lowercase()));
    }
    Some(format!(r"\p{{{name}}}"))
}

/// Reads what follows an opening bracket, and returns the class in the syntax of `regex_syntax`.
fn bracketed(rest: &mut &[Token]) -> Option<String> {
    let mut out = String::from("[");
    let mut depth = 1_usize;
    let mut may_begin_range = false;
    let mut is_in_range = false;
    while depth > 0 {
        let token = rest.split_off_first()?;
        let is_first = out.ends_with('[') || out.ends_with("[^");
        let next = rest.first();
        let mut is_character = false;
        match token {
            Token::Plain('[') => depth += 1,
            Token::Plain(']') if !is_first => depth -= 1,
            Token::Plain('^') if depth > 1 && out.ends_with('[') => {}
            Token::Plain('&') if matches!(next, Some(Token::Plain('&'))) || out.ends_with('&') => {}
            Token::Plain('-') if may_begin_range && !matches!(next, Some(Token::Plain('[' | ']'))) => {}
            Token::Class(_) => {}
            Token::Plain(_) | Token::Literal(_) | Token::Escape(_) => is_character = true,
        }
        match token {
            Token::Plain(operator) if !is_character => out.push(*operator),
            Token::Plain(character) | Token::Literal(character) => out += &literal(*character),
            Token::Class(class) => out += class,
            Token::Escape(letter) => out.extend(['\\', *letter]),
        }
        may_begin_range = is_character && !is_in_range;
        is_in_range = out.ends_with('-');
    }
    Some(out)
}

/// What goes between the brackets of a plain class with the same characters.
fn ranges_of(class: &str) -> Option<String> {
    match regex_syntax::parse(class).ok().map(Hir::into_kind)? {
        HirKind::Class(Class::Unicode(class)) => Some(
            class
                .iter()
                .map(|range| format!("{}-{}", literal(range.start()), literal(range.end())))
                .collect(),
        ),
        HirKind::Literal(only) => Some(String::from_utf8_lossy(&only.0).chars().map(literal).collect()),
        _ => None,
    }
}

/// After `(?i)`, `regex_lite` refuses an escaped letter in a class.
fn literal(character: char) -> String {
    if character.is_ascii_alphabetic() {
        return character.to_string();
    }
    format!(r"\x{{{:x}}}", u32::from(character))
}
