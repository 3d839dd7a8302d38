//! Translates Kafka's `server.properties` into our configuration file, for `malachi config from-kafka`.
//!
//! Invariants:
//! - Every property gets a [`Verdict`].
//! - No secret is repeated. Only the values of known names are, and only names that look like those of configs.
//! - Where Kafka's protection cannot be kept, a port stays closed, the node does not start, or a step says so.

mod configs;
mod draft;
mod init;
mod listeners;
mod logins;
pub(super) mod names;
mod node;
#[cfg(test)]
mod tests;
mod tls;

use std::io::Read;

use kafka::properties::{self, Property};
use serde::Serialize;

use self::draft::{Assignment, Draft, Remark};
use self::names::Meaning;
use super::list::PREFIX;
use super::sources::{FILE_BYTES_MAX, Sources};

/// Where the new node will have its files. Both are absolute, and have no trailing slash.
#[derive(Clone, Debug)]
pub struct Directories {
    pub data: String,
    /// For certificates and keys.
    pub config: String,
}

/// Our settings for one Kafka broker.
#[derive(Clone, Debug, Serialize)]
pub struct Translation {
    /// The text of a configuration file. It begins with the steps, as comments.
    pub file: String,
    /// One for each property, in the order of Kafka's file.
    pub lines: Vec<Line>,
    /// What the operator must still do or know. Any further lines of a step are commands.
    pub steps: Vec<String>,
}

/// What became of one property.
#[derive(Clone, Debug, Serialize)]
pub struct Line {
    /// Where it begins, counting from 1.
    pub line: usize,
    /// `None` if it does not look like a name, and so may be part of a secret.
    pub name: Option<String>,
    pub verdict: Verdict,
    /// Our setting, the reason, or what to do.
    pub detail: String,
}

/// From the lightest to the gravest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Nothing is lost without it.
    Unnecessary,
    Translated,
    /// Some or all of its effect is not in the file.
    Unsupported,
}

impl Verdict {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unnecessary => "unnecessary",
            Self::Translated => "translated",
            Self::Unsupported => "unsupported",
        }
    }
}

/// Translates the file of one broker, of at most 1 MiB.
///
/// # Errors
/// Says why the input is no such file, or that the data directory is Kafka's. It quotes none of the input.
pub fn translate(input: impl Read, directories: &Directories) -> Result<Translation, String> {
    let properties = read(input)?;
    let mut draft = Draft::new(&properties);
    check_is_broker(&draft)?;

    draft.set("CONFIG_ENV", "prod");
    node::identity(&mut draft);
    node::directories(&mut draft, &directories.data)?;
    let ports = listeners::translate(&mut draft);
    node::cluster(&mut draft, directories);
    tls::translate(&mut draft, &ports, &directories.config);
    draft.step(
        "Set MALACHI_ADMIN_PASS for the first start, or the broker prints a password for `admin` once.",
    );
    logins::translate(&mut draft, &ports);
    let of_listeners = Vec::from_iter(draft.settings.iter().map(|setting| setting.name));
    configs::translate(&mut draft);
    add_refusals(&mut draft);
    let mut shared = Vec::from_iter(draft.settings.iter().map(|setting| setting.name));
    shared.retain(|name| !of_listeners.contains(name) || *name == "TLS_VERSIONS");
    init::add_step(&mut draft, &shared);

    let mut steps: Vec<String> = Vec::new();
    for step in &draft.steps {
        if !steps.contains(step) {
            steps.push(step.clone());
        }
    }
    let lines = Vec::from_iter(properties.iter().map(|property| describe(&draft, property)));
    Ok(Translation { file: render(&draft.settings, &lines, &steps), lines, steps })
}

fn read(input: impl Read) -> Result<Vec<Property>, String> {
    let mut bytes = Vec::new();
    input.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("it has more than {FILE_BYTES_MAX} bytes"));
    }
    let bytes = types::text::read_bytes(&bytes[..]).map_err(|error| error.to_string())?;
    let text = String::from_utf8_lossy(&bytes);
    if text.contains('\0') {
        return Err("it is not a text file".to_owned());
    }
    properties::parse(&text)
}

fn check_is_broker(draft: &Draft<'_>) -> Result<(), String> {
    if !draft.properties.keys().any(|name| names::meaning(name).is_some()) {
        Err("it has no settings of a Kafka broker; give its server.properties".to_owned())
    } else if draft.get("bootstrap.servers").is_some() {
        Err("it has bootstrap.servers, so it configures a client; give a broker's server.properties"
            .to_owned())
    } else if draft.value("process.roles") == Some("controller") {
        Err("it configures a controller, which needs no counterpart here; give a broker's file".to_owned())
    } else {
        Ok(())
    }
}

/// Runs the broker's own checks, which also find the values that are valid only on their own.
fn add_refusals(draft: &mut Draft<'_>) {
    let variables =
        draft.settings.iter().map(|setting| (format!("{PREFIX}{}", setting.name), setting.value.clone()));
    let (_, values) = super::evaluate(&Sources::of_variables(variables));
    // These are about files and secrets that only the node will have. Each has a step already.
    let is_expected = |name: &str| name.ends_with("FILE") || name.ends_with("CLUSTER_SECRET");
    for error in values.problems.iter().filter(|error| !is_expected(&error.name)) {
        let key = error.name.trim_start_matches(PREFIX).to_ascii_lowercase();
        let problem = error.problem.replace(" from the environment", "");
        draft.step(format!("The node does not start until you change {key}: {problem}."));
    }
}

fn describe(draft: &Draft<'_>, property: &Property) -> Line {
    let Property { line, name, value } = property;
    let last_line = draft.properties.get(name.as_str()).map_or(*line, |last| last.line);
    let is_printable = names::is_printable(name) && (!value.is_empty() || names::meaning(name).is_some());
    let (verdict, detail) = match (draft.remarks.get(name.as_str()), names::meaning(name)) {
        _ if !is_printable => {
            let detail = "this is not the name of a config; the line before it may lack its backslash";
            (Verdict::Unsupported, detail.to_owned())
        }
        _ if last_line != *line => (Verdict::Unnecessary, format!("line {last_line} replaces it")),
        (_, Some(_)) if value.is_empty() => (Verdict::Unnecessary, "it is empty".to_owned()),
        (Some(Remark { verdict, text }), _) => (*verdict, text.clone()),
        (None, Some(Meaning::Unnecessary(reason))) => (Verdict::Unnecessary, reason.to_owned()),
        (None, Some(Meaning::Unsupported(advice))) => (Verdict::Unsupported, advice.to_owned()),
        (None, Some(_)) => {
            (Verdict::Unnecessary, "it changes nothing on the ports that are opened".to_owned())
        }
        (None, None) => (Verdict::Unsupported, "no broker config of this name is known".to_owned()),
    };
    let detail = detail.replace(char::is_control, " ");
    Line { line: *line, name: is_printable.then(|| name.clone()), verdict, detail }
}

fn render(settings: &[Assignment], lines: &[Line], steps: &[String]) -> String {
    let mut file =
        vec!["# Made by `malachi config from-kafka`. Check it with `malachi config check`.".to_owned()];
    file.push("#".to_owned());
    for step in steps {
        file.push(format!("# - {}", step.replace('\n', "\n#     ")));
    }
    for line in lines.iter().filter(|line| line.verdict == Verdict::Unsupported) {
        let name = line.name.clone().unwrap_or_else(|| format!("line {}", line.line));
        file.push(format!("# - Unsupported, {name}: {}", line.detail));
    }
    file.push(String::new());
    file.extend(settings.iter().map(Assignment::to_line));
    file.join("\n") + "\n"
}
