//! The rule for names that clients choose, and safe display of text that does not follow it.
//!
//! The broker applies the rule before it stores a new name. State machines and decoders accept more, because
//! they must still read the names that earlier versions stored.

/// Whether `byte` is one of `A-Z a-z 0-9 . _ - @ : / +`. None needs quoting in a shell, a log field or a
/// metric label, and they suffice for e-mail addresses and SPIFFE ids.
#[must_use]
pub fn is_allowed_byte(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"._-@:/+".contains(byte)
}

/// Whether `name` has 1 to `bytes_max` allowed bytes. `.` and `..` are invalid, because URL paths drop them.
#[must_use]
pub fn is_valid(name: &[u8], bytes_max: usize) -> bool {
    (1..=bytes_max).contains(&name.len()) && name != b"." && name != b".." && name.iter().all(is_allowed_byte)
}

/// Whether `name` has up to `bytes_max` bytes of UTF-8 that need no escaping.
#[must_use]
pub fn is_printable(name: &[u8], bytes_max: usize) -> bool {
    name.len() <= bytes_max && str::from_utf8(name).is_ok_and(|text| !text.chars().any(needs_escaping))
}

/// Whether printing `c` could start a line, control a terminal, or hide or reorder text.
#[must_use]
pub fn needs_escaping(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

/// Decodes untrusted bytes for display. Unsafe characters and invalid UTF-8 become escapes such as `\n`.
#[must_use]
pub fn escape(bytes: &[u8]) -> String {
    escape_except(bytes, &[])
}

/// Like [`escape`], but leaves the characters in `kept` as they are.
#[must_use]
pub fn escape_except(bytes: &[u8], kept: &[char]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if needs_escaping(c) && !kept.contains(&c) {
                text.extend(c.escape_default())
            } else {
                text.push(c)
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// Like [`escape`], for a log line or a label. A long name is cut, and ends with a hash that tells it from others.
#[must_use]
pub fn abbreviate(bytes: &[u8]) -> String {
    match bytes.split_at_checked(crate::limits::GROUP_NAME_BYTES_MAX) {
        Some((start, [_, ..])) => format!("{}...{:08x}", escape(start), xxhash_rust::xxh32::xxh32(bytes, 0)),
        _ => escape(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_need_no_quoting() {
        for good in ["a", "ann+ci@example.com", "spiffe://prod/a_b-1", "..."] {
            assert!(is_valid(good.as_bytes(), 20), "{good}");
        }
        for bad in ["", ".", "..", "a b", "a\n", "a\"", "a*", "a=b", "\x1b[2J", "\u{430}", &"x".repeat(21)] {
            assert!(!is_valid(bad.as_bytes(), 20), "{bad:?}");
        }
    }

    #[test]
    fn abbreviations_are_short_and_distinct() {
        let [whole, cut, longest] = [255, 256, 32_767].map(|len| abbreviate(&vec![b'g'; len]));
        assert_eq!([whole.len(), cut.len(), longest.len()], [255, 266, 266]);
        assert_ne!(cut, longest);
    }

    #[test]
    fn escaping_keeps_only_harmless_text() {
        assert_eq!(escape("é \n\x1b\u{9b}\u{202e}".as_bytes()), r"é \n\u{1b}\u{9b}\u{202e}");
        assert_eq!(escape(b"a\xff"), r"a\xff");
    }
}
