//! Generates `docs/reference/settings.md` from the settings list and checks that the file is current.
//! Run the test with `UPDATE_DOCS=1` to regenerate it.

use std::fmt::Write;
use std::path::Path;

use super::list::{PREFIX, SECTIONS};
use super::setting::{Effect, Setting, ValueType};

const INTRO: &str = "\
# Settings reference

This page lists every broker setting. It is generated from
[`edge/server/src/config/list.rs`](../../edge/server/src/config/list.rs); do not edit it by hand. For a guide,
see [Running a broker](../operators/running.md).

Set a value with an environment variable or in a TOML file. The broker reads the file given by `--config` or
`MALACHI_CONFIG_FILE`, or else `malachi.toml` in the working directory if it exists. In the file, write names
in lower case without the `MALACHI_` prefix; lists may be arrays. Environment variables override the file.

An unknown key in the file is an error, and an unknown `MALACHI_` variable is a warning. Both messages suggest
the closest valid name.

`malachi config check` validates the configuration and reports every problem. `malachi config show` prints
each effective value and its source, with secrets masked.

| Type | Handling of invalid input |
|---|---|
| port, integer (strict) | Startup fails, including for an empty value. |
| integer | Leading digits are used, or the default if there are none, with a warning. Startup fails if the value is out of range. |
| `true` or `false` | Startup fails. |
| `true` enables, `false` disables | The default applies, with a warning. |
| choice of values (strict) | Startup fails. |
| choice of values | The default applies, with a warning. |
| list | Items are comma-separated; empty items are ignored. |

Settings marked *not implemented* are validated but have no effect in this version. Settings marked *ignored*
are accepted only for compatibility with another implementation. Setting either kind logs one warning at
startup.
";

fn page() -> String {
    let mut page = INTRO.to_owned();
    for section in SECTIONS {
        write!(
            page,
            "\n## {}\n\n| Variable | Type | Default | Description |\n|---|---|---|---|\n",
            section.title
        )
        .expect("writing to a String cannot fail");
        for setting in section.settings {
            writeln!(page, "{}", row(setting)).expect("writing to a String cannot fail");
        }
    }
    page
}

fn row(setting: &Setting) -> String {
    let default = setting.default.map(|default| format!("`{default}`")).unwrap_or_default();
    let mark = match setting.effect {
        Effect::Active => "",
        Effect::NotImplemented => " *Not implemented.*",
        Effect::Ignored => " *Ignored.*",
    };
    let secret = if setting.secret { " Masked in output." } else { "" };
    format!(
        "| `{PREFIX}{}` | {} | {default} | {}{secret}{mark} |",
        setting.name,
        accepts(setting.value_type),
        setting.doc
    )
}

fn accepts(value_type: ValueType) -> String {
    match value_type {
        ValueType::Port => "port".to_owned(),
        ValueType::Strict(..) => format!("{} (strict)", value_type.accepts().trim_start_matches("an ")),
        ValueType::Lenient(..) => value_type.accepts().trim_start_matches("an ").to_owned(),
        ValueType::Bool => "`true` or `false`".to_owned(),
        ValueType::OptIn => "`true` enables".to_owned(),
        ValueType::OptOut => "`false` disables".to_owned(),
        ValueType::OptOutInProduction => {
            "`false` disables in production, `true` enables elsewhere".to_owned()
        }
        ValueType::Choice(words) | ValueType::ChoiceAnyCase(words) => format!("{} (strict)", list(words)),
        ValueType::ChoiceOrDefault(words) => list(words),
        ValueType::Text => "string".to_owned(),
        ValueType::List => "list".to_owned(),
        ValueType::Dir => "directory".to_owned(),
    }
}

fn list(words: &[&str]) -> String {
    let words: Vec<String> =
        words.iter().filter(|word| !word.is_empty()).map(|word| format!("`{word}`")).collect();
    words.join(", ")
}

#[test]
fn configuration_reference_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/settings.md");
    let page = page();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, &page).expect("the page can be written");
    }
    let written = std::fs::read_to_string(&path).expect("docs/reference/settings.md exists");
    assert!(written == page, "docs/reference/settings.md is out of date; run this test with UPDATE_DOCS=1");
}
