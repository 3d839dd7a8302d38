//! Generates `docs/reference/settings.md` and the tables in `docs/reference/kafka-configs.md`, and checks that
//! they are current. Run the tests with `UPDATE_DOCS=1` to regenerate them.

use std::path::Path;

use types::settings::{self, Definition, Scope};

use super::list::{self, PREFIX, RELEASE_VARIABLES, SECTIONS};
use super::setting::{Effect, SIZE, Setting, TIME, ValueType, in_largest_unit};

const INTRO: &str = "\
# Settings reference

This page lists the [basic](#basic-settings) and the [advanced](#advanced-settings) settings. It is generated
from [`edge/server/src/config/list.rs`](../../edge/server/src/config/list.rs); do not edit it by hand.
[Configuration](../operators/configuration.md) explains where settings come from and how to write values.

A duration or size without a unit is in the unit shown with its type. Older names, marked *Alias*, keep
working.
";

const BASIC: &str = "Most production deployments set or review these, and need no others.";
const ADVANCED: &str = "\
These tune internals or enable optional features, such as login by certificate or token. Keep their defaults
unless a guide or a measurement gives you a reason. `malachi config show --all` prints them.";

fn page() -> String {
    let mut page = INTRO.to_owned();
    let is_legacy = |setting: &Setting| setting.effect == Effect::Ignored;
    for (title, note, advanced) in [("Basic", BASIC, false), ("Advanced", ADVANCED, true)] {
        page += &format!("\n## {title} settings\n\n{note}\n");
        for section in SECTIONS.iter() {
            let is_listed = |setting: &&Setting| setting.advanced == advanced && !is_legacy(setting);
            let rows: String = section.settings.iter().filter(is_listed).map(row).collect();
            if !rows.is_empty() {
                page += &format!(
                    "\n### {}\n\n| Variable | Type | Default | Description |\n|---|---|---|---|\n{rows}",
                    section.title
                );
            }
        }
    }
    page += "\n## Ignored legacy names\n\nThese names come from an earlier implementation and have no effect. \
             Each one that is set logs a warning.\n\n| Variable | Note |\n|---|---|\n";
    let legacy = list::all().filter(|setting| is_legacy(setting));
    page.extend(legacy.map(|setting| format!("| `{}` | {} |\n", setting.variable(), setting.doc)));
    page.extend(RELEASE_VARIABLES.map(|(legacy, name)| format!("| `{legacy}` | Use `{PREFIX}{name}`. |\n")));
    page
}

fn row(setting: &Setting) -> String {
    let default = default_text(setting).map(|default| format!("`{default}`")).unwrap_or_default();
    let mut doc = setting.doc.to_owned();
    doc.extend(setting.needs.map(|name| format!(" Needs `{PREFIX}{name}`.")));
    if let Some(live) = settings::of_variable(setting.name) {
        doc += &format!(
            " [Cluster-wide](../operators/configuration.md#cluster-wide-settings) as `{}`.",
            live.name
        );
    }
    doc.extend(setting.secret.then_some(" Masked in output."));
    doc.extend(setting.alias.map(|name| format!(" *Alias:* `{PREFIX}{name}`.")));
    format!("| `{}` | {} | {default} | {doc} |\n", setting.variable(), accepts(setting.value_type))
}

/// A default of the table is a bare number, which reads better with a unit.
fn default_text(setting: &Setting) -> Option<String> {
    let default = setting.default?;
    let mut variables = settings::ALL.iter().filter_map(Definition::any_variable);
    let is_of_table = variables.any(|variable| variable.name == setting.name);
    Some(match (setting.value_type, default.parse()) {
        (ValueType::Millis(..), Ok(86_400_000)) if is_of_table => "24h".to_owned(),
        (ValueType::Millis(..), Ok(millis)) if is_of_table => in_largest_unit(millis, TIME),
        (ValueType::Bytes(..), Ok(bytes)) if is_of_table => in_largest_unit(bytes, SIZE),
        _ => default.to_owned(),
    })
}

fn accepts(value_type: ValueType) -> String {
    let text = value_type.accepts();
    let text = text.trim_start_matches("an ").trim_start_matches("a ").trim_start_matches("comma-separated ");
    text.split_once(", or a unit").map_or_else(|| text.to_owned(), |(start, _)| format!("{start})"))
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

fn kafka_tables() -> String {
    let is_inherited = |row: &Definition| row.is_kafka || row.has_scope(Scope::Group);
    let broker_name = |row: &Definition| match row.broker_name {
        Some(name) if row.has_scope(Scope::Broker) => format!("`{name}` †"),
        Some(name) => format!("`{name}`"),
        None => String::new(),
    };
    let meaning = |row: &Definition| {
        let description = row.description().unwrap_or_else(|| panic!("{} has no description", row.name));
        let default = if row.default.parse() == Ok(i64::MAX) { "no limit" } else { row.default };
        format!("{default} | {description}")
    };
    let mut text = String::new();
    for (title, scope) in [("Topic", Scope::Topic), ("Group", Scope::Group)] {
        text += &format!("\n| {title} config | Inherits | Default | What it does |\n|---|---|---|---|\n");
        for row in settings::of_scope(scope).filter(|row| is_inherited(row)) {
            text += &format!("| `{}` | {} | {} |\n", row.name, broker_name(row), meaning(row));
        }
    }
    let mut rest =
        Vec::from_iter(settings::ALL.iter().filter(|row| row.broker_name.is_some() && !is_inherited(row)));
    rest.sort_by_key(|row| row.broker_name);
    text += "\n| Other broker config | Default | What it does |\n|---|---|---|\n";
    for row in rest {
        text += &format!("| {} | {} |\n", broker_name(row), meaning(row));
    }
    text
}

#[test]
fn tables_of_kafka_configs_are_up_to_date() {
    const MARK: &str = "<!-- The rest of this page is generated from core/types/src/settings. -->\n";
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/kafka-configs.md");
    let written = std::fs::read_to_string(&path).expect("docs/reference/kafka-configs.md exists");
    let (guide, tables) = written.split_once(MARK).expect("the page marks where its tables begin");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, format!("{guide}{MARK}{}", kafka_tables())).expect("the page can be written");
    } else {
        assert!(
            tables == kafka_tables(),
            "docs/reference/kafka-configs.md is out of date; run this test with UPDATE_DOCS=1"
        );
    }
}
