//! Checks that the `malachi` commands in the manual parse. The process tests in `guides` also run some of them.

use std::path::Path;

use clap::error::ErrorKind;

use super::matches_of;

/// The arguments of each `malachi` command in a line of shell, without redirections.
fn invocations(line: &str) -> Vec<Vec<String>> {
    let words = shlex::split(&line.replace(['(', ')'], " ").replace("; ", " ; ")).unwrap_or_default();
    let is_operator = |word: &String| word.trim_start_matches('2').starts_with(['|', '&', ';', '<', '>']);
    let is_prefix = |word: &&String| word.contains('=') || ["$", "do", "sudo"].contains(&word.as_str());
    let mut found = Vec::new();
    for command in words.split(is_operator) {
        let mut words = command.iter().skip_while(is_prefix);
        if words.next().is_some_and(|program| program == "malachi") {
            found.push(words.cloned().collect());
        }
    }
    found
}

/// The lines of a page's shell blocks, and its code spans, which are `true`.
fn snippets(page: &str) -> Vec<(String, bool)> {
    let mut found = Vec::new();
    for (index, part) in page.split("```").enumerate() {
        if index % 2 == 0 {
            found.extend(part.split('`').skip(1).step_by(2).map(|span| (span.replace('\n', " "), true)));
            continue;
        }
        let block = part.replace("\\\n", "").replace("|\n", "|").replace('|', " | ");
        let (language, block) = block.split_once('\n').unwrap_or_default();
        let lines = block.lines().map(str::trim);
        let lines = lines.filter(|line| language == "sh" || language == "console" && line.starts_with("$ "));
        found.extend(lines.map(|line| (line.to_owned(), false)));
    }
    found
}

/// A command in a sentence may be incomplete. Any command may have a variable or a placeholder for a value.
fn mistake(arguments: &[String], is_in_sentence: bool) -> Option<clap::Error> {
    let error = matches_of(arguments.iter().map(Into::into).collect()).err()?;
    let is_placeholder = |word: &String| word.contains('$') || word.starts_with(char::is_uppercase);
    let lacks_value = is_in_sentence && arguments.last().is_some_and(|word| word.starts_with('-'));
    let is_fine = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => is_in_sentence,
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            lacks_value || arguments.iter().any(is_placeholder)
        }
        _ => false,
    };
    (!is_fine).then_some(error)
}

/// Returns how many commands the page has, and the mistakes in them.
fn check(page: &str) -> (usize, Vec<String>) {
    let mut count = 0;
    let mut mistakes = Vec::new();
    for (snippet, is_in_sentence) in snippets(page) {
        for arguments in invocations(&snippet) {
            count += 1;
            mistakes.extend(mistake(&arguments, is_in_sentence).map(|error| format!("{snippet}\n{error}")));
        }
    }
    (count, mistakes)
}

#[test]
fn commands_in_the_manual_parse() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    let index = std::fs::read_to_string(docs.join("SUMMARY.md")).expect("the index exists");
    let mut total = 0;
    let mut found = Vec::new();
    for path in index.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
        let (count, mistakes) = check(&std::fs::read_to_string(docs.join(path)).expect(path));
        total += count;
        found.extend(mistakes.iter().map(|mistake| format!("{path}: {mistake}")));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
    assert!(total > 400, "found only {total} commands");
}

#[test]
fn mistakes_are_found_in_sentences_and_blocks() {
    let counts = |page: &str| {
        let (commands, mistakes) = check(page);
        (commands, mistakes.len())
    };
    assert_eq!(counts("`malachi topic\ncreate`, `malachi topic create TOPIC --partitions N`"), (2, 0));
    assert_eq!(counts("`malachi topic frobnicate`, `malachi topic list --frobnicate`"), (2, 2));
    assert_eq!(
        counts("```sh\nseq 3 | A=b malachi produce \\\n t > out # malachi x\nmalachi topic create\n```"),
        (2, 1)
    );
    assert_eq!(counts("```console\n$ malachi topic create t --partitions many\nmalachi 1.0\n```"), (1, 1));
}
