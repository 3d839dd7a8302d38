//! RE2/J 1.8 gives the same results for these expressions, apart from those that are too complex.

use super::*;

#[test]
fn expression_matches_the_whole_names_that_it_does_in_kafka() {
    for (expression, yes, no) in [
        ("a|ab", "ab", "abc"),
        ("b.*?", "bcd", "abc"),
        (r"(^a.*)|(^b\d+$)", "b12", "b1x"),
        (r"(?i)\Qa.b\E\b[^x]", "A.b-", "axb-"),
        (r"[\w-.]+", "a-b.c_1", "a,b"),
        (r"\pL+", "abC", "ab1"),
        (r"\p{Greek}|\P{^Latin}\p{Nd}", "a1", "11"),
        (r"[[:alpha:][:^print:]]+", "ab", "a1"),
        (r"\141\x62\x{63}\0?", "abc", "141"),
        (r"(?P<first>a)(?<second>b)", "ab", "a"),
        (r"a{|a{,2}|b{02}|c", "c", "bb"),
        ("[a&&b][+--][a~~b]", "a-b", "c-b"),
        ("[[a][]b]", "ab", "ba"),
        (r"\\Qa|\Qab\E+|\Q(", "abb", "abab"),
        (r"a\_\-\<?", "a_-", "a_"),
        ("a(?i)b|c(?-i:d)(?U)(?)", "Cd", "CD"),
        (r"(?i)\x{212a}[^\W]", "kS", "k-"),
        (".*a.{40}", &"a".repeat(41), &"a".repeat(40)),
        ("[a-z]{1,1000}", "abc", "a1"),
        ("(a{1000}){1000}|b", "b", "a"),
    ] {
        for pattern in [Pattern::new(expression), Pattern::for_topics(expression)] {
            let pattern = pattern.expect(expression);
            assert!(pattern.matches(yes) && !pattern.matches(no), "{expression}");
        }
    }
}

#[test]
fn other_names_than_topics_have_unicode_characters() {
    for (expression, yes, no) in
        [(r"\p{Greek}+", "αβ", "ab"), (".", "é", "\n"), (r"\W\w", "éa", "éé"), ("(?i)é{2}", "Éé", "ee")]
    {
        let pattern = Pattern::new(expression).unwrap();
        assert!(pattern.matches(yes) && !pattern.matches(no), "{expression}");
    }
}

#[test]
fn every_kind_of_unicode_class_has_a_table() {
    for name in ["Any", "C", "Cs", "Zl", "Sc", "Unknown", "Yi", "Inscriptional_Pahlavi"] {
        assert!(Pattern::new(&format!(r"\p{{{name}}}")).is_ok(), "{name}");
    }
}

#[test]
fn expression_that_kafka_refuses_is_invalid() {
    let expressions = r"[ [] a)|(b (a (?!a)b (?x)a (?i-) a** a*+ a{* * a{1001} a{2,1} \1 \8 \C \E \Z \ \x{110000} \x+1
        [b-a] [a-\d] [\b] [[:foo:]] \p{greek} \p{Alpha} \pX (?P<n>a)(?P<n>b) (?P<>a)";
    for expression in expressions.split_whitespace() {
        assert_eq!(Pattern::new(expression).err(), Some(PatternError::Invalid), "{expression}");
    }
}

#[test]
fn counts_beyond_the_longest_topic_name_cost_nothing() {
    let pattern = Pattern::for_topics(r"((\pL{1,1000}){1,1000}){1,1000}(-?){1000}").unwrap();
    assert!(pattern.matches(&"a".repeat(249)) && !pattern.matches("a1"));
    let pattern = Pattern::for_topics("a{249}|b{250}|c{1,248}").unwrap();
    let matches = ["a", "b", "c"].map(|letter| pattern.matches(&letter.repeat(249)));
    assert_eq!(matches, [true, false, false]);
}

#[test]
fn size_and_depth_are_bounded() {
    let nested = |depth: usize| format!("{}a{}", "(b|c".repeat(depth), ")".repeat(depth));
    assert!(Pattern::new(&nested(200)).is_ok());
    for expression in [
        nested(201),
        "a".repeat(32_768),
        format!("a{}", "*(?i)".repeat(1000)),
        "((a{0,200}){0,200}){0,200}".to_owned(),
        r"\pL{0}".repeat(1000),
    ] {
        assert_eq!(Pattern::new(&expression).err(), Some(PatternError::TooComplex), "{:.40}", expression);
    }
}

#[test]
fn matcher_gives_up_on_a_large_automaton_that_its_cache_does_not_help() {
    // Each name is another sequence of `0` and `1`, and leads to other states.
    let name = |number: u128| format!("{:b}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835));
    let letters = String::from_iter(('a'..='z').chain('A'..='Z').flat_map(|letter| [letter, '-']));
    let mut matcher = Matcher::new(Pattern::for_topics(&format!(".*1.{{200}}|{letters}")).unwrap());
    assert_eq!(matcher.matches(&"1".repeat(201)), Ok(true));
    let failure = (0..10_000).find_map(|number| matcher.matches(&name(number)).err());
    assert_eq!(failure, Some(PatternError::TooComplex));
}
