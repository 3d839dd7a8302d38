//! Reads raw values from the environment and the configuration file.
//!
//! An unknown key in the file is an error. So is a variable that is one slip away from a setting, or that has our
//! prefix and the name of one of Kafka's. Any other unknown `MALACHI_` variable is only a warning, because it may be
//! meant for another program. The messages suggest the closest valid name, or our equivalent.
//!
//! ```toml
//! # malachi.toml: lower-case names without the prefix
//! tcp_port = 4040
//! segment_max_bytes = "64MiB"
//! tls_versions = ["tlsv1.3"]
//! node_attributes = { rack = "r1" }
//! ```

use std::io::Read;
use std::path::{Path, PathBuf};

use super::from_kafka::names::Spelling;
use super::list::{self, CLIENT_VARIABLES, PREFIX, RELEASE_VARIABLES};
use super::setting::{Effect, Setting, ValueType};
use super::{ConfigError, kafka_names, variables};

/// The file read by default, if it exists.
const FILE_DEFAULT: &str = "malachi.toml";
/// Setting that names the file.
const FILE_SETTING: &str = "CONFIG_FILE";
/// Maximum size of the configuration file.
pub(super) const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Where a value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Default,
    File,
    Environment,
}

impl Origin {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::File => "file",
            Self::Environment => "environment",
        }
    }
}

/// One unparsed value.
#[derive(Clone, Debug)]
pub(super) struct Input {
    /// The name or alias that the operator used, in upper case and without the prefix.
    pub(super) name: String,
    pub(super) text: String,
    pub(super) origin: Origin,
}

/// Everything that the operator has set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sources {
    /// The environment's values, then the file's.
    inputs: Vec<Input>,
    /// The file that was read.
    pub(crate) path: Option<PathBuf>,
    pub(crate) problems: Vec<ConfigError>,
    /// The variables that were meant as settings, and are none.
    pub(super) misnamed: Vec<ConfigError>,
    /// One line for each other variable that is not read.
    pub(crate) warnings: Vec<String>,
}

impl Sources {
    /// Reads the variables and one file: `file` if given, else `MALACHI_CONFIG_FILE`, else `malachi.toml` in
    /// the working directory.
    pub(crate) fn read(variables: impl Iterator<Item = (String, String)>, file: Option<&Path>) -> Self {
        let mut sources = Self::of_variables(variables);
        let named = sources.inputs.iter().find(|input| input.name == FILE_SETTING);
        let named = named.map(|input| input.text.trim()).filter(|path| !path.is_empty()).map(PathBuf::from);
        match file.map(Path::to_owned).or(named) {
            Some(path) => sources.load_file(path),
            // A broken link is an error, not an absent file.
            None if Path::new(FILE_DEFAULT).symlink_metadata().is_ok() => {
                sources.load_file(FILE_DEFAULT.into())
            }
            None => {}
        }
        sources
    }

    /// Reads no file.
    pub(super) fn of_variables(variables: impl Iterator<Item = (String, String)>) -> Self {
        let mut sources = Self::default();
        sources.load_variables(variables.collect());
        sources
    }

    /// Applies `--dev`. It does not override another mode, because that would add users with well-known
    /// passwords to a production node.
    pub(super) fn select_development(&mut self) {
        let name = "CONFIG_ENV".to_owned();
        match self.inputs.iter().find(|input| input.name == name) {
            None => self.inputs.push(Input { name, text: "dev".to_owned(), origin: Origin::Environment }),
            Some(input) if input.text.trim().to_ascii_lowercase().starts_with("dev") => {}
            Some(Input { text, origin, .. }) => {
                let problem = format!("contradicts {PREFIX}{name}={text:?} in the {}", origin.as_str());
                self.problems.push(ConfigError::new("--dev", problem));
            }
        }
    }

    /// The values given for `setting` under any of its names, highest precedence first.
    pub(super) fn inputs(&self, setting: &Setting) -> impl Iterator<Item = &Input> {
        self.inputs.iter().filter(|input| setting.is_named(&input.name))
    }

    fn load_variables(&mut self, all: Vec<(String, String)>) {
        for (legacy, name) in RELEASE_VARIABLES {
            if all.iter().any(|(variable, _)| variable == legacy) {
                self.warnings
                    .push(format!("{legacy} from the environment has no effect; use {PREFIX}{name}"));
            }
        }
        let of_image =
            Vec::from_iter(all.iter().filter_map(|(name, _)| kafka_names::of_image_variable(name)));
        let mut has_kafka_names = !of_image.is_empty();
        self.warnings.extend(of_image);
        for (variable, _) in &all {
            if let Some(meant) = variables::with_misspelt_prefix(variable) {
                self.refuse_variable(variable, &format!("is not a setting; did you mean {PREFIX}{meant}?"));
            }
        }
        for (name, text) in variables::prefixed(all.into_iter()) {
            if list::find(&name).is_some() {
                self.inputs.push(Input { name, text, origin: Origin::Environment });
            } else if !CLIENT_VARIABLES.contains(&name.as_str()) {
                let variable = format!("{PREFIX}{name}");
                let slip = variables::one_slip_from(&name);
                let meant = slip.unwrap_or_else(|| variables::suggestion(&name, CLIENT_VARIABLES));
                let problem = format!("is not a setting; did you mean {PREFIX}{meant}?");
                if let Some(advice) = kafka_names::of_words(&name, meant, Spelling::Variable) {
                    has_kafka_names = true;
                    self.refuse_variable(&variable, &advice);
                } else if slip.is_some() {
                    self.refuse_variable(&variable, &problem);
                } else {
                    self.warnings.push(format!("{} {problem}", variable.escape_debug()));
                }
            }
        }
        if has_kafka_names {
            self.warnings.push(kafka_names::TRANSLATE.to_owned());
        }
    }

    fn refuse_variable(&mut self, variable: &str, problem: &str) {
        self.misnamed.push(ConfigError::new("environment", format!("{} {problem}", variable.escape_debug())));
    }

    fn load_file(&mut self, path: PathBuf) {
        let problems = match read_text(&path) {
            Ok(text) => self.load_text(&text),
            Err(problem) => vec![problem],
        };
        let name = path.display().to_string();
        self.problems.extend(problems.into_iter().map(|problem| ConfigError::new(&name, problem)));
        self.path = Some(path);
    }

    /// Returns the problems.
    fn load_text(&mut self, text: &str) -> Vec<String> {
        let mut problems = Vec::new();
        let mut of_kafka = Vec::new();
        let table = parse(text).unwrap_or_else(|problem| {
            problems.push(problem);
            of_kafka = kafka_names::of_properties(text);
            toml::Table::new()
        });
        for (key, value) in table {
            match file_input(&key, value.clone()) {
                Ok(input) => self.inputs.push(input),
                Err(problem) => {
                    let found = kafka_names::of_key(&key, &value, variables::suggestion(&key, &[]));
                    if found.is_empty() {
                        problems.push(format!("{} {problem}", key.escape_debug()));
                    }
                    of_kafka.extend(found);
                }
            }
        }
        if !of_kafka.is_empty() {
            problems.extend(of_kafka);
            problems.push(kafka_names::TRANSLATE.to_owned());
        }
        problems
    }
}

fn read_text(path: &Path) -> Result<String, String> {
    let failed = |error: std::io::Error| format!("cannot be read: {error}");
    let mut file = std::fs::File::open(path).map_err(failed)?.take(FILE_BYTES_MAX + 1);
    let text = types::text::read(&mut file);
    if file.limit() == 0 {
        return Err(format!("has more than {FILE_BYTES_MAX} bytes"));
    }
    text.map_err(failed)
}

/// The error does not quote the line, which may hold a secret.
fn parse(text: &str) -> Result<toml::Table, String> {
    text.parse().map_err(|error: toml::de::Error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = 1 + before.bytes().filter(|b| *b == b'\n').count();
        let key = before.rsplit('\n').next().and_then(|line| line.split_once('=')).map(|(key, _)| key.trim());
        let message = error.message().lines().next().unwrap_or("not TOML");
        match key.zip(key.and_then(|key| list::find(&key.to_ascii_uppercase()))) {
            Some((key, setting)) if setting.secret => {
                format!("line {line}: {key} is not a valid TOML string")
            }
            Some((key, _)) => format!("line {line}: {key}: {message}"),
            None => format!("line {line}: {message}"),
        }
    })
}

fn file_input(key: &str, value: toml::Value) -> Result<Input, String> {
    let name = key.to_ascii_uppercase();
    if name == FILE_SETTING {
        return Err("cannot be set in the file itself".to_owned());
    }
    let Some(setting) = list::find(&name).filter(|_| key == key.to_ascii_lowercase()) else {
        let meant = variables::suggestion(name.trim_start_matches(PREFIX), &[]).to_ascii_lowercase();
        return Err(format!("is not a setting; did you mean {meant}?"));
    };
    Ok(Input { name, text: to_text(setting, value)?, origin: Origin::File })
}

/// Converts a value to the syntax of an environment variable.
fn to_text(setting: &Setting, value: toml::Value) -> Result<String, String> {
    let join = |items: Result<Vec<String>, String>| Ok(items?.join(","));
    match (value, setting.value_type) {
        (toml::Value::String(text), _) => Ok(text),
        // TOML would turn the password `1_000` into `1000`.
        (_, ValueType::Text) if setting.effect != Effect::Ignored => {
            Err("must be a string in quotes".to_owned())
        }
        (toml::Value::Integer(number), _) => Ok(number.to_string()),
        (toml::Value::Boolean(flag), _) => Ok(flag.to_string()),
        // Keeps the decimal point, so that `10.000` does not pass for 10.
        (toml::Value::Float(number), _) => Ok(format!("{number:?}")),
        (toml::Value::Array(items), ValueType::List | ValueType::Networks | ValueType::Pairs) => {
            join(items.into_iter().map(item).collect())
        }
        (toml::Value::Table(table), ValueType::Pairs)
            if !table.keys().any(|key| key.contains([',', '='])) =>
        {
            // In TOML, every key below a `[table]` header belongs to that table.
            if let Some(key) =
                table.keys().find(|key| key.contains('_') && list::find(&key.to_ascii_uppercase()).is_some())
            {
                return Err(format!("contains the setting {key}; move it above the table"));
            }
            join(table.into_iter().map(|(key, value)| Ok(format!("{key}={}", item(value)?))).collect())
        }
        (other, expected) => Err(format!("is a TOML {}, not {}", other.type_str(), expected.accepts())),
    }
}

fn item(value: toml::Value) -> Result<String, String> {
    match value {
        toml::Value::String(text) if !text.contains(',') => Ok(text),
        toml::Value::Integer(number) => Ok(number.to_string()),
        _ => Err("must contain only integers or strings without commas".to_owned()),
    }
}
