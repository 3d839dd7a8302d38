//! Reads the parts of an expression that match one character, as RE2/J 1.8 does: literals, escapes and classes.
//!
//! A class in brackets is a plain union. It has no nested classes or operators, so `[`, `&&` and `--` are literal there.

use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind};

use super::syntax::Text;
use super::{Names, PatternError};

/// Bounds the time and memory for the classes of one expression. Folding the case of one character costs 1.
const COST_MAX: usize = 4 * 1024 * 1024;
/// The cost of one range of a Unicode class.
const RANGE_COST: usize = 16;

const POSIX_CLASSES: &str =
    "alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit";
const CATEGORIES: &str =
    "Cc Cf Co L Ll Lm Lo Lt Lu M Mc Me Mn N Nd Nl No P Pc Pd Pe Pf Pi Po Ps S Sc Sk Sm So Z Zl Zp Zs";
/// Those of Unicode 6.0, which RE2/J has. The library also knows later ones, and other spellings.
const SCRIPTS: &str = "Arabic Armenian Avestan Balinese Bamum Batak Bengali Bopomofo Brahmi Braille Buginese Buhid \
    Canadian_Aboriginal Carian Cham Cherokee Common Coptic Cuneiform Cypriot Cyrillic Deseret Devanagari \
    Egyptian_Hieroglyphs Ethiopic Georgian Glagolitic Gothic Greek Gujarati Gurmukhi Han Hangul Hanunoo Hebrew \
    Hiragana Imperial_Aramaic Inherited Inscriptional_Pahlavi Inscriptional_Parthian Javanese Kaithi Kannada Katakana \
    Kayah_Li Kharoshthi Khmer Lao Latin Lepcha Limbu Linear_B Lisu Lycian Lydian Malayalam Mandaic Meetei_Mayek \
    Mongolian Myanmar New_Tai_Lue Nko Ogham Ol_Chiki Old_Italic Old_Persian Old_South_Arabian Old_Turkic Oriya Osmanya \
    Phags_Pa Phoenician Rejang Runic Samaritan Saurashtra Shavian Sinhala Sundanese Syloti_Nagri Syriac Tagalog \
    Tagbanwa Tai_Le Tai_Tham Tai_Viet Tamil Telugu Thaana Thai Tibetan Tifinagh Ugaritic Vai Yi";
/// The Unicode classes that gain characters when case is ignored, apart from `Ll`.
const CASED_CLASSES: &str = "Lt Lu Mn Common Greek Inherited";

/// Builds the classes of one expression.
pub(super) struct Classes {
    /// The characters that names can have, in any case.
    alphabet: ClassUnicode,
    cost: usize,
}

impl Classes {
    pub(super) fn new(names: Names) -> Self {
        let mut alphabet = between(0, if names.is_ascii { 0x7f } else { char::MAX.into() });
        if names.is_ascii {
            // The long s and the Kelvin sign are cases of `s` and `k`.
            alphabet.case_fold_simple();
        }
        Self { alphabet, cost: 0 }
    }

    pub(super) fn dot(&self, matches_newline: bool) -> Hir {
        let mut class = self.alphabet.clone();
        if !matches_newline {
            class.difference(&between('\n'.into(), '\n'.into()));
        }
        self.tree(class)
    }

    pub(super) fn literal(&mut self, code_point: u32, ignores_case: bool) -> Result<Hir, PatternError> {
        let class = self.with_cases(between(code_point, code_point), ignores_case)?;
        Ok(self.tree(class))
    }

    /// Reads the character or the class that follows a backslash.
    pub(super) fn escaped(&mut self, text: &mut Text<'_>, ignores_case: bool) -> Result<Hir, PatternError> {
        match self.escaped_class(text, ignores_case)? {
            Some(class) => Ok(self.tree(class)),
            None => self.literal(escaped_character(text)?, ignores_case),
        }
    }

    /// Reads what follows an opening bracket. A closing one that comes first is literal.
    pub(super) fn bracketed(&mut self, text: &mut Text<'_>, ignores_case: bool) -> Result<Hir, PatternError> {
        let is_negated = text.skip("^");
        let mut ranges = Vec::new();
        loop {
            ranges.extend_from_slice(self.member(text, ignores_case)?.ranges());
            if text.skip("]") {
                return Ok(self.tree(negated_if(is_negated, ClassUnicode::new(ranges))));
            }
        }
    }

    /// Only a single character can begin a range, so the hyphen in `[\w-.]` is literal.
    fn member(&mut self, text: &mut Text<'_>, ignores_case: bool) -> Result<ClassUnicode, PatternError> {
        if text.0.starts_with("[:") && text.0.contains(":]") {
            text.skip("[:");
            let is_negated = text.skip("^");
            let class = self.with_cases(posix_class(text.take_until(":]")?)?, ignores_case)?;
            return Ok(negated_if(is_negated, class));
        }
        let first = if !text.skip("\\") {
            text.take()?.into()
        } else if let Some(class) = self.escaped_class(text, ignores_case)? {
            return Ok(class);
        } else {
            escaped_character(text)?
        };
        let mut last = first;
        if !text.0.starts_with("-]") && text.skip("-") {
            last = if text.skip("\\") { escaped_character(text)? } else { text.take()?.into() };
        }
        if last < first {
            return Err(PatternError::Invalid);
        }
        self.with_cases(between(first, last), ignores_case)
    }

    /// Reads a class such as `\d` or `\pL`, if one follows the backslash. Perl's classes are ASCII.
    fn escaped_class(
        &mut self,
        text: &mut Text<'_>,
        ignores_case: bool,
    ) -> Result<Option<ClassUnicode>, PatternError> {
        if !text.0.starts_with(['d', 'D', 's', 'S', 'w', 'W', 'p', 'P']) {
            return Ok(None);
        }
        let letter = text.take()?;
        let class = match letter.to_ascii_lowercase() {
            'd' => posix_class("digit")?,
            's' => library_class(r"[\t\n\f\r ]")?,
            'w' => self.with_cases(posix_class("word")?, ignores_case)?,
            _ => self.named_class(text, ignores_case)?,
        };
        Ok(Some(negated_if(letter.is_ascii_uppercase(), class)))
    }

    /// Reads what follows `\p`: `L`, `{Greek}` or `{^Greek}`.
    fn named_class(&mut self, text: &mut Text<'_>, ignores_case: bool) -> Result<ClassUnicode, PatternError> {
        let written =
            if text.skip("{") { text.take_until("}")?.to_owned() } else { text.take()?.to_string() };
        let name = written.strip_prefix('^').unwrap_or(&written);
        // RE2/J's table of the other cases of `Ll` has only these two of the ASCII capitals.
        let class =
            if ignores_case && name == "Ll" { library_class(r"[\p{Ll}KS]")? } else { unicode_class(name)? };
        self.charge(class.ranges().len() * RANGE_COST)?;
        let class = self.with_cases(class, ignores_case && is_listed(name, CASED_CLASSES))?;
        Ok(negated_if(written.starts_with('^'), class))
    }

    fn with_cases(
        &mut self,
        mut class: ClassUnicode,
        ignores_case: bool,
    ) -> Result<ClassUnicode, PatternError> {
        if ignores_case {
            class.intersect(&self.alphabet);
            self.charge(class.iter().map(ClassUnicodeRange::len).sum())?;
            class.case_fold_simple();
        }
        Ok(class)
    }

    fn charge(&mut self, cost: usize) -> Result<(), PatternError> {
        self.cost += cost;
        if self.cost > COST_MAX { Err(PatternError::TooComplex) } else { Ok(()) }
    }

    fn tree(&self, mut class: ClassUnicode) -> Hir {
        class.intersect(&self.alphabet);
        Hir::class(Class::Unicode(class))
    }
}

/// Reads the code point that follows a backslash.
fn escaped_character(text: &mut Text<'_>) -> Result<u32, PatternError> {
    let is_octal = |byte: &u8| (b'0'..=b'7').contains(byte);
    let (octal, rest) = text.0.split_at(text.0.bytes().take(3).take_while(is_octal).count());
    // Any other single digit would be a backreference.
    if octal.len() > 1 || octal == "0" {
        text.0 = rest;
        return code_point(octal, 8);
    }
    let character = match text.take()? {
        'x' if text.skip("{") => return code_point(text.take_until("}")?, 16),
        'x' => return code_point(&String::from_iter([text.take()?, text.take()?]), 16),
        'a' => '\x07',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        other if other.is_ascii_alphanumeric() => return Err(PatternError::Invalid),
        other => other,
    };
    Ok(character.into())
}

fn code_point(digits: &str, radix: u32) -> Result<u32, PatternError> {
    let number = u32::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'));
    number.filter(|number| *number <= char::MAX.into()).ok_or(PatternError::Invalid)
}

/// The characters from `first` to `last`. An expression can name surrogates, which no text has.
fn between(first: u32, last: u32) -> ClassUnicode {
    let first = char::from_u32(first).unwrap_or('\u{e000}');
    let last = char::from_u32(last).unwrap_or('\u{d7ff}');
    ClassUnicode::new((first <= last).then(|| ClassUnicodeRange::new(first, last)))
}

fn negated_if(is_negated: bool, mut class: ClassUnicode) -> ClassUnicode {
    if is_negated {
        class.negate();
    }
    class
}

fn posix_class(name: &str) -> Result<ClassUnicode, PatternError> {
    if !is_listed(name, POSIX_CLASSES) {
        return Err(PatternError::Invalid);
    }
    library_class(&format!("[[:{name}:]]"))
}

fn unicode_class(name: &str) -> Result<ClassUnicode, PatternError> {
    match name {
        "Any" => Ok(between(0, char::MAX.into())),
        "Cs" => Ok(ClassUnicode::empty()),
        // The library's `C` includes the unassigned characters.
        "C" => library_class(r"[\p{Cc}\p{Cf}\p{Co}]"),
        "Unknown" => library_class(r"\p{Co}"),
        _ if is_listed(name, CATEGORIES) => library_class(&format!(r"\p{{gc={name}}}")),
        _ if is_listed(name, SCRIPTS) => library_class(&format!(r"\p{{sc={name}}}")),
        _ => Err(PatternError::Invalid),
    }
}

fn is_listed(name: &str, list: &str) -> bool {
    list.split(' ').any(|listed| listed == name)
}

/// The library offers its tables only through its own syntax.
fn library_class(expression: &str) -> Result<ClassUnicode, PatternError> {
    match regex_syntax::parse(expression).map(Hir::into_kind) {
        Ok(HirKind::Class(Class::Unicode(class))) => Ok(class),
        // A class of one character.
        Ok(HirKind::Literal(literal)) => {
            let text = String::from_utf8_lossy(&literal.0);
            Ok(ClassUnicode::new(text.chars().map(|only| ClassUnicodeRange::new(only, only))))
        }
        _ => Err(PatternError::Invalid),
    }
}
