//! Reads the format of `java.util.Properties`, in which Kafka's brokers and clients are configured.
//!
//! The crate `java-properties` refuses files that Java reads: those with `\u` in a comment, or with a surrogate pair.

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

/// One `name=value`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Property {
    /// Where it begins, counting from 1.
    pub line: usize,
    pub name: String,
    /// Trimmed, as Kafka uses it.
    pub value: String,
}

/// Returns the properties in the order of the file, with their duplicates. The error quotes nothing.
///
/// Java's own encoding is ISO 8859-1, so `text` may be decoded with losses. Only comments may have those.
pub fn parse(text: &str) -> Result<Vec<Property>, String> {
    let text = text.replace("\r\n", "\n");
    let mut lines = text.split(['\n', '\r']).map(|line| line.trim_start_matches(BLANKS)).zip(1..);
    let mut properties = Vec::new();
    while let Some((first, line)) = lines.next() {
        if first.starts_with(['#', '!']) {
            continue;
        }
        let mut joined = first.to_owned();
        let mut last = first;
        while is_continued(last) {
            joined.pop();
            last = lines.next().map_or("", |(next, _)| next);
            joined.push_str(last);
        }
        if !joined.is_empty() {
            if joined.contains(char::REPLACEMENT_CHARACTER) {
                return Err(format!("line {line} is not UTF-8; save the file as UTF-8"));
            }
            let property = split(line, &joined);
            properties.push(property.ok_or(format!("line {line} has \\u without four hexadecimal digits"))?);
        }
    }
    Ok(properties)
}

fn is_continued(line: &str) -> bool {
    let backslashes = line.len() - line.trim_end_matches('\\').len();
    !backslashes.is_multiple_of(2)
}

fn split(line: usize, text: &str) -> Option<Property> {
    let mut name_end = text.len();
    let mut is_escaped = false;
    for (index, character) in text.char_indices() {
        if !is_escaped && (character == '=' || character == ':' || BLANKS.contains(&character)) {
            name_end = index;
            break;
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    let rest = text[name_end..].trim_start_matches(BLANKS);
    let value = unescape(rest.strip_prefix(['=', ':']).unwrap_or(rest))?;
    Some(Property { line, name: unescape(&text[..name_end])?, value: value.trim().to_owned() })
}

/// Works in UTF-16, because two escapes can make one character.
fn unescape(text: &str) -> Option<String> {
    let mut units = Vec::new();
    let mut characters = text.chars();
    while let Some(mut character) = characters.next() {
        if character == '\\' {
            character = match characters.next() {
                Some('t') => '\t',
                Some('n') => '\n',
                Some('r') => '\r',
                Some('f') => '\x0c',
                Some('u') => {
                    let mut unit = 0;
                    for _ in 0..4 {
                        unit = unit * 16 + characters.next()?.to_digit(16)? as u16;
                    }
                    units.push(unit);
                    continue;
                }
                Some(other) => other,
                None => break,
            };
        }
        units.extend_from_slice(character.encode_utf16(&mut [0; 2]));
    }
    Some(String::from_utf16_lossy(&units))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn read(text: &str) -> Vec<String> {
        let properties = parse(text).unwrap();
        properties.iter().map(|Property { line, name, value }| format!("{line} {name}|{value}")).collect()
    }

    #[test]
    fn every_syntax_of_java_is_read() {
        let text = "a=1\r\n# C:\\users \\\n  b : 2 \r! no\nc 3\nd\ne==x\\\r\n   #y,\\\n\nf\\:g\\ h=\\\\\n\
                    i=\\u0041\\ud83d\\ude00\\tz\\q\na=4\\";
        let expected =
            ["1 a|1", "3 b|2", "5 c|3", "6 d|", "7 e|=x#y,", "10 f:g h|\\", "11 i|A😀\tzq", "12 a|4"];
        assert_eq!(read(text), expected);
    }

    #[test]
    fn only_comments_may_have_another_encoding() {
        assert_eq!(read(&String::from_utf8_lossy(b"# z\xfcrich\na=1")), ["2 a|1"]);
        let error = parse(&String::from_utf8_lossy(b"a=z\xfcrich")).unwrap_err();
        assert_eq!(error, "line 1 is not UTF-8; save the file as UTF-8");
    }

    #[test]
    fn bad_escape_is_refused_by_its_line() {
        assert_eq!(parse("a=1\nb=C:\\users").unwrap_err(), "line 2 has \\u without four hexadecimal digits");
    }
}
