//! Turns a certificate's subject into a principal, as Kafka's brokers do.

use regex_lite::{Captures, Regex};
use x509_parser::asn1_rs::{Tag, ToDer};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use super::java_pattern;

/// The name in the form of RFC 2253, as Java's `X500Principal` prints it. `None` if a value is not valid text, because
/// replacing its bytes could give two subjects one name.
pub(super) fn distinguished_name(name: &X509Name<'_>) -> Option<String> {
    let mut parts = Vec::new();
    for relative in name.iter_rdn() {
        let attributes: Vec<String> = relative.iter().map(attribute).collect::<Option<_>>()?;
        parts.push(attributes.join("+"));
    }
    parts.reverse();
    Some(parts.join(","))
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let id = attribute.attr_type().to_id_string();
    let value = attribute.attr_value();
    let name = keyword(&id).unwrap_or(&id);
    let text: String = match keyword(&id).map(|_| value.tag()) {
        Some(Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::GeneralString) => {
            String::from_utf8(value.data.to_vec()).ok()?
        }
        Some(Tag::TeletexString) => value.data.iter().copied().map(char::from).collect(),
        Some(Tag::BmpString) => {
            let (units, []) = value.data.as_chunks::<2>() else { return None };
            String::from_utf16(&Vec::from_iter(units.iter().copied().map(u16::from_be_bytes))).ok()?
        }
        _ => {
            let digits = Vec::from_iter(value.to_der_vec().ok()?.iter().map(|byte| format!("{byte:02x}")));
            return Some(format!("{name}=#{}", digits.concat()));
        }
    };
    Some(format!("{name}={}", escape(&text)))
}

/// Other types, such as the e-mail address, are written as numbers, with their values in hexadecimal.
fn keyword(id: &str) -> Option<&'static str> {
    Some(match id {
        "2.5.4.3" => "CN",
        "2.5.4.6" => "C",
        "2.5.4.7" => "L",
        "2.5.4.8" => "ST",
        "2.5.4.9" => "STREET",
        "2.5.4.10" => "O",
        "2.5.4.11" => "OU",
        "0.9.2342.19200300.100.1.1" => "UID",
        "0.9.2342.19200300.100.1.25" => "DC",
        _ => return None,
    })
}

fn escape(text: &str) -> String {
    let inner = text.len() - text.trim_start_matches(' ').len()..text.trim_end_matches(' ').len();
    let mut escaped = String::new();
    for (index, character) in text.char_indices() {
        if !inner.contains(&index) || ",=+<>#;\"\\".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped.replace('\0', "\\00")
}

/// The value of Kafka's `ssl.principal.mapping.rules`. The first rule that matches a whole name maps it.
#[derive(Clone, Debug)]
pub(super) struct Rules(Vec<Rule>);

#[derive(Clone, Debug)]
enum Rule {
    Default,
    Replace { whole: Regex, pattern: Regex, replacement: Vec<Piece>, change_case: fn(&str) -> String },
}

#[derive(Clone, Debug)]
enum Piece {
    Literal(char),
    Group(usize),
}

impl Rules {
    /// Accepts no name.
    pub(super) const NONE: Self = Self(Vec::new());

    pub(super) fn parse(mut text: &str) -> Result<Self, String> {
        let mut rules = Vec::new();
        loop {
            text = text.trim_start_matches(|character: char| character == ',' || character.is_whitespace());
            if text.is_empty() {
                return Ok(Self(rules));
            }
            let (rule, rest) = Rule::parse(text)?;
            text = rest.trim_start();
            if !text.is_empty() && !text.starts_with(',') {
                return Err(format!("needs a comma before `{text}`"));
            }
            rules.push(rule);
        }
    }

    pub(super) fn apply(&self, name: &str) -> Option<String> {
        self.0.iter().find_map(|rule| rule.apply(name))
    }
}

impl Rule {
    /// Also returns the text after the rule.
    fn parse(text: &str) -> Result<(Self, &str), String> {
        if let Some(rest) = text.strip_prefix("DEFAULT") {
            return Ok((Self::Default, rest));
        }
        let malformed = || format!("needs DEFAULT or RULE:pattern/replacement/[LU] at `{text}`");
        let (source, rest) = text.strip_prefix("RULE:").and_then(split_at_slash).ok_or_else(malformed)?;
        let (replacement, rest) = split_at_slash(rest).ok_or_else(malformed)?;
        let change_case: fn(&str) -> String = match rest.chars().next() {
            Some('L') => str::to_lowercase,
            Some('U') => str::to_uppercase,
            _ => str::to_owned,
        };
        let invalid = |error: regex_lite::Error| format!("has the invalid pattern `{source}`: {error}");
        // A rule that the library reads keeps its meaning, because principals must not change in an upgrade.
        let translated = Regex::new(source).is_err().then(|| java_pattern::translate(source)).flatten();
        let expression = translated.as_deref().unwrap_or(source);
        let pattern = Regex::new(expression).map_err(invalid)?;
        let whole = Regex::new(&format!(r"\A(?:{expression})\z")).map_err(invalid)?;
        let replacement = pieces(replacement, &pattern)
            .ok_or_else(|| format!("has the invalid replacement `{replacement}`"))?;
        Ok((
            Self::Replace { whole, pattern, replacement, change_case },
            rest.strip_prefix(['L', 'U']).unwrap_or(rest),
        ))
    }

    fn apply(&self, name: &str) -> Option<String> {
        let Self::Replace { whole, pattern, replacement, change_case } = self else {
            return Some(name.to_owned());
        };
        if !whole.is_match(name) {
            return None;
        }
        let expand = |groups: &Captures<'_>| {
            let mut text = String::new();
            for piece in replacement {
                match piece {
                    Piece::Literal(character) => text.push(*character),
                    Piece::Group(index) => {
                        text.push_str(groups.get(*index).map_or("", |group| group.as_str()))
                    }
                }
            }
            text
        };
        let mut replaced = pattern.replace_all(name, expand).into_owned();
        // Java also replaces an empty match that follows the last one, as with `(.*)`.
        if pattern.find_iter(name).last().is_some_and(|last| !last.is_empty())
            && let Some(groups) = pattern.captures_at(name, name.len())
        {
            replaced.push_str(&expand(&groups));
        }
        Some(change_case(&replaced))
    }
}

/// Splits at the first slash that no backslash escapes.
fn split_at_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    for (index, character) in text.char_indices() {
        if character == '/' && !is_escaped {
            return Some((&text[..index], &text[index + 1..]));
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    None
}

/// Reads Java's syntax, in which `$1_x` is a group and two letters. A number without a group stays as it is.
fn pieces(replacement: &str, pattern: &Regex) -> Option<Vec<Piece>> {
    let mut pieces = Vec::new();
    let mut characters = replacement.chars();
    while let Some(character) = characters.next() {
        if character != '$' {
            pieces.push(Piece::Literal(if character == '\\' { characters.next()? } else { character }));
            continue;
        }
        let text = characters.as_str();
        let (piece, rest) = if let Some(named) = text.strip_prefix('{') {
            let (name, rest) = named.split_once('}')?;
            (Piece::Group(pattern.capture_names().position(|group| group == Some(name))?), rest)
        } else {
            let numbered =
                |index: usize| Some((Piece::Group(index), text.strip_prefix(index.to_string().as_str())?));
            (0..pattern.captures_len()).rev().find_map(numbered).unwrap_or((Piece::Literal('$'), text))
        };
        pieces.push(piece);
        characters = rest.chars();
    }
    Some(pieces)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

    use super::*;

    #[test]
    fn subject_is_printed_as_by_java() {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, " M\u{fc}ller, Inc.  ");
        params.distinguished_name.push(DnType::CommonName, "a b=#+");
        params.distinguished_name.push(DnType::CustomDnType(vec![1, 2, 840, 113_549, 1, 9, 1]), "a@b");
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate.der()).unwrap();
        assert_eq!(
            distinguished_name(parsed.subject()).unwrap(),
            "1.2.840.113549.1.9.1=#0c03614062,CN=a b\\=\\#\\+,O=\\ M\u{fc}ller\\, Inc.\\ \\ "
        );
    }

    #[test]
    fn first_rule_that_matches_the_whole_subject_maps_it() {
        for (rules, expected) in [
            ("RULE:^CN=(.*?),OU=x$/$1/, RULE:^CN=(.*?),OU=(.*)$/$1_$2/L ,DEFAULT", Some("a b_c/d")),
            (r"RULE:CN=(?<name>.*),OU=c\/d/${name}\/$10$2\$/U", Some("A B/A B0$2$")),
            ("RULE:CN=A/x/,DEFAULT", Some("CN=A b,OU=c/d")),
            ("RULE:CN=A/x/", None),
            (r"RULE:CN=([\w-. ]+),OU=([\pL\057]+)/$2$1/", Some("c/dA b")),
            (r"RULE:\QCN=\E(\p{Upper})\p{Blank}([a-z&&[^a]]),.*/$1$2/", Some("Ab")),
            (r"RULE:CN=A [\w&&[^b]],.*/x/", None),
            (r"RULE:(?i)CN=[^a\p{Digit}].*/x/", None),
            ("RULE:.*/x/", Some("xx")),
        ] {
            assert_eq!(Rules::parse(rules).unwrap().apply("CN=A b,OU=c/d").as_deref(), expected, "{rules}");
        }
        for rules in ["default", "DEFAULT/L", "RULE:a/b", "RULE:a/b/LU", "RULE:(/b/", "RULE:a/${x}/"] {
            assert!(Rules::parse(rules).is_err(), "{rules}");
        }
    }
}
