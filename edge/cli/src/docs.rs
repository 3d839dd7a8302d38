//! Generates `docs/reference/cli.md` and `docs/reference/errors.md`, and checks that they are current.

use std::path::Path;

use clap::{Arg, Command, CommandFactory};
use client::{Effect, Reason, Retry};

use crate::Cli;
use crate::failure::Code;
use crate::syntax::help::SECTIONS;
use crate::syntax::is_connection_option;

const COLUMNS: usize = 110;

const CLI_INTRO: &str = "\
# Command-line reference

<!-- Generated from the help texts: UPDATE_DOCS=1 cargo test -p malachi-cli reference_is_up_to_date -->

The `malachi` binary is the broker, the console client and the admin tool. Every command accepts `--help`.
Lists print as tables on a terminal, and as tab-separated lines without headings in a pipe. See
[Errors](errors.md) for exit statuses and error codes, and [Settings](settings.md) to configure a broker.

| Value | Notation |
|---|---|
| `DURATION` | `500ms`, `30s`, `1h30m`, `7d`. A bare number is refused, unless the option's help gives its unit |
| `SIZE` | Bytes, `10GB` (decimal) or `10GiB` (binary) |
| `TIME` | `2026-01-31T09:00:00+01:00`, `10m` (ago), `+10m`, `now`, `@SECONDS`, or 13 digits of milliseconds |

In a pipe, tables give sizes in bytes and durations in milliseconds. Progress bars appear only on a terminal.

";

const OTHER_SPELLINGS: &str = "\
`ring`, `reshard`, `rebalance` and `flag` also work without `cluster`. So do many habits from Kafka's tools,
such as `malachi topics --bootstrap-server HOST --describe --topic orders`.
";

const ERRORS_INTRO: &str = r#"# Error reference

<!-- Generated from the error tables: UPDATE_DOCS=1 cargo test -p malachi-cli reference_is_up_to_date -->

A failed client or admin command prints the error code, the cause and the next step on standard error. Codes
are stable, so scripts can match them. The wording may change.

```text
$ malachi topic describe orders
Error: no_such_topic: no such topic "orders". Did you mean "orders.eu"?
  Operation: topic describe (topic "orders")
  Broker:    localhost:4040 (as user "admin")
  Next step: See `malachi topic list`, or create the topic with `malachi topic create TOPIC`.
```

`Broker` is the address that you gave, followed by any fallback brokers; the fault may be on another node. An
`Outcome: Unknown` line means that the change may have been applied, so check before you repeat it. `produce`
also prints how many records were acknowledged.

## Retries

`produce`, `consume` and `subscribe` retry transient errors. They report the first retry immediately, and
later ones at intervals that grow from 5 seconds to a minute:

```text
Retry 1 of produce (topic "t") at localhost:4040, reconnecting: server_shutdown: The broker is shutting down.
note: reconnected
```

## JSON errors

With `--json`, an error is one line, `{"error": {...}}`, on standard error, and a retry is `{"retry": {...}}`.
Warnings and errors from parsing the command line remain text.

| Field | Value |
|---|---|
| `code`, `cause` | The error code, and the cause in words |
| `operation` | The command, such as `"group reset"` |
| `target` | What it acts on, such as `{"topic": "orders", "group": "billing"}` |
| `broker`, `user` | The broker addresses and the login user, or `null` |
| `next_step` | Errors only: what to do |
| `outcome_unknown` | Errors only: `true` if the change may have been applied |
| `retries` | Retries only: the number so far |

## Exit statuses

| Status | Meaning |
|---|---|
| 0 | Success, or an orderly stop of `consume`, `subscribe` or `produce` by Ctrl-C or SIGTERM |
| 1 | Any error below, invalid arguments or configuration, or a stop that left records unsent |
| 2, 3 | `malachi doctor`: a check failed (2), or could not be made (3) |
| 78 | `malachi server` refuses to start on the data directory or cluster that it found |

## Broker errors

The broker sends these codes to every client. "Outcome unknown" means that the request may have been applied
fully or partly, so a non-idempotent retry can duplicate records. After any other code, that attempt changed
nothing.

"#;

/// Wraps `text` into lines, starting each line after the first with `indent`.
fn wrap(text: &str, indent: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            // Markdown would give a lone symbol at the start of a line a meaning.
            Some(line) if line.len() + word.len() < COLUMNS || matches!(word, "-" | "+" | ">") => {
                *line += &format!(" {word}");
            }
            Some(_) => lines.push(format!("{indent}{word}")),
            None => lines.push(word.to_owned()),
        }
    }
    lines.join("\n") + "\n"
}

fn argument(arg: &Arg) -> String {
    let short = arg.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    let help = arg.get_help().unwrap_or_else(|| panic!("{arg} has no help text"));
    let mut text = format!("- {short}`{arg}`: {help}.");
    let shows_default = arg.get_action().takes_values() && !arg.is_hide_default_value_set();
    if let Some(default) = arg.get_default_values().first().filter(|_| shows_default) {
        text += &format!(" Default: `{}`.", default.to_string_lossy());
    }
    if let Some(variable) = arg.get_env() {
        text += &format!(" Environment: `{}`.", variable.to_string_lossy());
    }
    let mut text = wrap(&text, "  ");
    for value in arg.get_possible_values() {
        let help = value.get_help().map(|help| format!(": {help}.")).unwrap_or_default();
        text += &format!("  - `{}`{help}\n", value.get_name());
    }
    text
}

/// Lists either the shared connection options, which have help headings, or the command's own arguments.
fn arguments(command: &Command, shared: bool) -> String {
    command
        .get_arguments()
        .filter(|arg| !arg.is_hide_set() && !matches!(arg.get_id().as_str(), "help" | "version"))
        .filter(|arg| is_connection_option(arg) == shared)
        .map(argument)
        .collect()
}

fn section(command: &Command, level: usize) -> String {
    let name = command.get_bin_name().expect("the command is built");
    let mut blocks = vec![format!("\n{} {name}\n", "#".repeat(level))];
    let about = command.get_long_about().or(command.get_about()).expect("every command has a help text");
    blocks.extend(
        about.to_string().split("\n\n").map(|text| wrap(&format!("{}.", text.trim_end_matches('.')), "")),
    );
    blocks.extend(command.get_visible_aliases().map(|alias| format!("Alias: `{alias}`.\n")));
    if !command.has_subcommands() {
        let usage = command.clone().render_usage().to_string();
        blocks.push(format!("```text\n{}\n```\n", usage.trim_start_matches("Usage: ")));
        blocks.extend(Some(arguments(command, false)).filter(|list| !list.is_empty()));
    }
    let mut text = blocks.join("\n");
    let listed = command.get_subcommands().filter(|inner| !inner.is_hide_set());
    text.extend(listed.map(|inner| section(inner, level + 1)));
    text
}

fn check(file: &str, page: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference").join(file);
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, page).expect("the page can be written");
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(written == page, "docs/reference/{file} is out of date; run this test with UPDATE_DOCS=1");
}

#[test]
fn cli_reference_is_up_to_date() {
    let mut cli = Cli::command().disable_help_subcommand(true);
    cli.build();
    let mut page = CLI_INTRO.to_owned();
    for listed in SECTIONS {
        page += &format!("**{}**\n\n", listed.heading);
        for command in listed.commands(&cli) {
            let about = command.get_about().expect("every command has a help text");
            page += &wrap(&format!("- [`{0}`](#malachi-{0}): {about}.", command.get_name()), "  ");
        }
        page += "\n";
    }
    page += OTHER_SPELLINGS;
    page += "\n## Connection options\n\nEvery command that connects accepts these, before or after its name.\nA [profile](../operators/running.md#connection-profiles) saves them.\n\n";
    page += &arguments(cli.find_subcommand("produce").expect("the command exists"), true);
    page.extend(SECTIONS.iter().flat_map(|listed| listed.commands(&cli)).map(|command| section(command, 2)));
    check("cli.md", &page);
}

#[test]
fn error_reference_is_up_to_date() {
    let entry = |code: Code, notes: &str| {
        let cause = wrap(&format!("- **`{}`**{notes}: {}", code.name, code.description), "  ");
        let next_step = wrap(&format!("- Next step: {}", code.next_step), "  ");
        cause + &next_step.replacen('-', " ", 1)
    };
    let mut page = ERRORS_INTRO.to_owned();
    for &reason in Reason::ALL {
        let retry = match reason.retry() {
            Retry::Never => "permanent",
            Retry::AfterChange => "retry once resolved",
            Retry::BackOff => "retry with backoff",
            Retry::Soon => "retry after 200 ms",
        };
        let effect = if reason.effect() == Effect::Unknown { ", outcome unknown" } else { "" };
        page += &entry(reason.into(), &format!(" ({retry}{effect})"));
    }
    page += "\n## Client errors\n\nThe `malachi` command raises these codes itself.\n\n";
    page.extend(Code::LOCAL.iter().map(|&code| entry(code, "")));
    check("errors.md", &page);
}
