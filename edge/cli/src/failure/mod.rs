//! Reports errors and retries on standard error, in one format for all commands.
//!
//! Commands return errors with `?`. [`report`] derives the code, cause and next step from the error's type,
//! and takes the operation and its target from the command line.

mod code;
mod nearest;
mod port;
mod retry;

use std::fmt::Display;
use std::io;
use std::sync::OnceLock;

use clap::ArgMatches;
use client::{Effect, Error, Reason};
use serde_json::{Map, Value, json};

pub(crate) use self::code::Code;
pub(crate) use self::nearest::{did_you_mean, set_client, suggest};
pub(crate) use self::port::on_connect;
pub(crate) use self::retry::RetryLog;
use crate::input::batcher;
use crate::print::{self, Style};

/// The arguments that say what a command acts on. This is an allowlist, so that no password is printed.
const TARGET_ARGS: &[&str] = &[
    "topic",
    "group",
    "to_group",
    "member",
    "transactional_id",
    "partition",
    "range",
    "other_range",
    "segment",
    "node",
    "name",
    "pattern",
    "flag",
    "file",
];
/// Commands that connect and change nothing, so that their outcome is never in doubt. These are whole names, because
/// a word can mean either: `cluster add` only reads, and `acl add` writes.
const READ_ONLY: &[(&str, &[&str])] = &[
    ("", &["doctor", "health"]),
    ("acl", &["check", "list"]),
    ("backup", &["list", "verify"]),
    ("client", &["list"]),
    ("cluster", &["add", "health", "ring", "status", "wait"]),
    ("cluster flag", &["list"]),
    ("config", &["get"]),
    ("debug", &["bundle"]),
    ("explain", &["balance", "group", "node", "partition", "range", "topic"]),
    ("group", &["describe", "list"]),
    ("node", &["describe", "list"]),
    ("policy", &["get", "list"]),
    ("quota", &["list"]),
    ("range", &["list"]),
    ("segment", &["ls", "verify"]),
    ("tier", &["status"]),
    ("topic", &["describe", "list", "partitions", "trash"]),
    ("transaction", &["list"]),
    ("upgrade", &["check", "status"]),
    ("user", &["export", "list"]),
];

static INVOCATION: OnceLock<Invocation> = OnceLock::new();
static DESTINATION: OnceLock<Destination> = OnceLock::new();

/// Where and as whom the command connects.
#[derive(Debug)]
pub(crate) struct Destination {
    /// The addresses, separated by commas.
    pub(crate) brokers: String,
    pub(crate) user: String,
    pub(crate) profile: Option<String>,
}

/// Records the command line for later reports.
pub(crate) fn set_invocation(matches: &ArgMatches) {
    INVOCATION.get_or_init(|| Invocation::new(matches));
}

/// Records the destination for later reports.
pub(crate) fn set_destination(destination: Destination) {
    DESTINATION.get_or_init(|| destination);
}

/// The addresses of the destination, once the command has chosen one.
pub(crate) fn brokers() -> Option<&'static str> {
    DESTINATION.get().map(|destination| destination.brokers.as_str())
}

/// Creates an error with a cause that is more specific than the code's description.
pub(crate) fn error(code: impl Into<Code>, cause: impl Display) -> anyhow::Error {
    Failure::new(code.into(), cause).into()
}

/// Creates an error for invalid arguments.
pub(crate) fn usage(cause: impl Display) -> anyhow::Error {
    error(Code::INVALID_USAGE, cause)
}

/// Converts the error code in a dry run's response into an error.
pub(crate) fn refusal(token: &[u8]) -> anyhow::Error {
    Reason::from_token(token)
        .map_or_else(|| Error::RefusedUnknown(print::lossy(token)), Error::Refused)
        .into()
}

/// Whether diagnostics on standard error are JSON lines.
pub(crate) fn reports_json() -> bool {
    Invocation::get().json
}

/// Prints an error: as text, or as one line of JSON with `--json`.
pub(crate) fn report(error: &anyhow::Error) {
    let invocation = Invocation::get();
    let failure = Failure::classify(error);
    let code = &failure.code;
    // These leave the outcome open only for a produce, which other ranges may have stored in part.
    let is_refusal = [Reason::Sealed, Reason::Migrating].map(Code::from).contains(code)
        && !matches!(&*invocation.operation, "produce" | "loadtest");
    let outcome_unknown = failure.outcome_unknown && invocation.writes && !is_refusal;
    let next_step = match failure.broker() {
        Some(broker) if [Code::CONNECT_FAILED, Code::CONNECTION_LOST].contains(code) => {
            format!("Is the server running at {broker}? {}", code.next_step)
        }
        _ => code.next_step.to_owned(),
    };
    if invocation.json {
        let mut fields = invocation.to_json(&failure);
        fields["outcome_unknown"] = outcome_unknown.into();
        fields["next_step"] = next_step.into();
        return print::note(&json!({ "error": fields }));
    }
    let message = print::printable(&failure.to_string());
    print::styled_note(Style::Failure, "Error:", &format_args!("Error: {message}"));
    print::note(&format_args!("  Operation: {}", invocation.describe()));
    if let Some(Destination { brokers, user, profile }) = DESTINATION.get() {
        let brokers = failure.broker.as_ref().unwrap_or(brokers);
        let profile = profile.as_ref().map(|name| format!(", profile {name:?}")).unwrap_or_default();
        print::note(&format_args!("  Broker:    {brokers} (as user {user:?}{profile})"));
    }
    if outcome_unknown {
        print::note(&"  Outcome:   Unknown. The request may have been applied, or may still be.");
    }
    print::note(&format_args!("  Next step: {next_step}"));
}

/// What the user asked this process to do.
#[derive(Debug, Default)]
struct Invocation {
    /// The subcommand, such as `topic create`.
    operation: String,
    /// Kinds and names, such as `("topic", "orders")`.
    target: Vec<(&'static str, String)>,
    writes: bool,
    json: bool,
}

impl Invocation {
    fn get() -> &'static Self {
        INVOCATION.get_or_init(Self::default)
    }

    fn new(mut matches: &ArgMatches) -> Self {
        let mut path = Vec::new();
        while let Some((name, inner)) = matches.subcommand() {
            path.push(name);
            matches = inner;
        }
        let typed = |id| Some(matches.try_get_raw(id).ok()??.next()?.to_string_lossy().into_owned());
        // In `group describe TOPIC GROUP`, the topic has the place of the group.
        let value = |id| match (id, typed("group_after_topic")) {
            ("topic", Some(_)) => typed("group"),
            ("group", Some(group)) => Some(group),
            _ => typed(id),
        };
        let is = |id, expected: &str| value(id).is_some_and(|value| value == expected);
        let kind = |id| match id {
            "name" if path.contains(&"policy") => "policy",
            "name" if path.contains(&"profile") => "profile",
            "name" => "user",
            _ => id,
        };
        let read_only = is_read_only(&path)
            || (matches!(path[..], ["consume" | "subscribe"]) && value("group").is_none())
            || (path == ["group", "skip"] && value("record").is_none());
        Self {
            operation: path.join(" "),
            target: TARGET_ARGS.iter().filter_map(|&id| Some((kind(id), value(id)?))).collect(),
            writes: !read_only && !is("dry_run", "true"),
            // The `--format` of `produce` describes its input.
            json: is("json", "true")
                || ((is("format", "json") || is("format", "json-nested")) && path != ["produce"]),
        }
    }

    /// For example, `group reset (topic "orders", group "billing")`.
    fn describe(&self) -> String {
        let target: Vec<_> = self.target.iter().map(|(kind, name)| format!("{kind} {name:?}")).collect();
        if target.is_empty() {
            self.operation.clone()
        } else {
            format!("{} ({})", self.operation, target.join(", "))
        }
    }

    fn to_json(&self, failure: &Failure) -> Value {
        let target: Map<_, _> =
            self.target.iter().map(|(kind, name)| ((*kind).into(), json!(name))).collect();
        json!({
            "code": failure.code.name,
            "cause": failure.cause,
            "operation": self.operation,
            "target": target,
            "broker": failure.broker(),
            "user": DESTINATION.get().map(|destination| &destination.user),
        })
    }
}

fn is_read_only(path: &[&str]) -> bool {
    let Some((name, parents)) = path.split_last() else { return false };
    let parents = parents.join(" ");
    READ_ONLY.iter().any(|(listed, names)| *listed == parents && names.contains(name))
}

/// An error with its code.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}: {cause}", code.name)]
struct Failure {
    code: Code,
    cause: String,
    outcome_unknown: bool,
    /// The broker that failed, if the client went to it by itself.
    broker: Option<String>,
}

impl Failure {
    fn new(code: Code, cause: impl Display) -> Self {
        Self { code, cause: cause.to_string(), outcome_unknown: false, broker: None }
    }

    fn broker(&self) -> Option<&str> {
        self.broker.as_deref().or(brokers())
    }

    /// Classifies the first error of a known type in the chain. Any context around it prefixes the cause.
    fn classify(error: &anyhow::Error) -> Self {
        let mut context = String::new();
        for source in error.chain() {
            let failure = if let Some(failure) = source.downcast_ref::<Self>() {
                failure.clone()
            } else if let Some(error) = source.downcast_ref::<Error>() {
                error.into()
            } else if source.is::<batcher::Error>() {
                Self::new(Code::INVALID_INPUT, source)
            } else if source.is::<client::TlsConfigError>() {
                Self::new(Code::TLS_CONFIG, source)
            } else if source.is::<io::Error>() || source.is::<tokio::task::JoinError>() {
                Self::new(Code::LOCAL_ERROR, source)
            } else {
                context += &format!("{source}: ");
                continue;
            };
            // This refusal arrives as several types of error, whose usual next steps would mislead.
            let code =
                if failure.cause.contains(types::TOO_OLD) { Code::FORMAT_TOO_OLD } else { failure.code };
            return Self { code, cause: context + &failure.cause, ..failure };
        }
        // The remaining errors come from decoding the records or JSON in a response.
        Self::new(Code::BAD_RESPONSE, format_args!("{error:#}"))
    }
}

impl From<&Error> for Failure {
    fn from(error: &Error) -> Self {
        let plain = |code: Code| Self::new(code, code.description);
        let detailed = |code: Code, detail: &dyn Display| {
            Self::new(code, format_args!("{}: {detail}", code.description.trim_end_matches('.')))
        };
        let failure = match error {
            Error::Refused(reason) => plain((*reason).into()),
            Error::RefusedUnknown(token) => detailed(Code::UNKNOWN_ERROR, token),
            Error::UnknownOutcome(last) | Error::NotSent(last) => Self::from(&**last),
            Error::ConnectFailed(io) if io.kind() == io::ErrorKind::NotFound => {
                detailed(Code::DNS_FAILED, io)
            }
            Error::ConnectFailed(io) => detailed(Code::CONNECT_FAILED, io),
            Error::Network(_) | Error::Closed => detailed(Code::CONNECTION_LOST, error),
            Error::Tls(io) if types::certificate::advice(io).is_some() => {
                detailed(Code { next_step: "Replace that certificate.", ..Code::TLS_FAILED }, io)
            }
            Error::Tls(io) => detailed(Code::TLS_FAILED, io),
            Error::BrokerTooOld(address) => detailed(Code::BROKER_TOO_OLD, address),
            Error::WrongCluster(mismatch) => detailed(Code::WRONG_CLUSTER, mismatch),
            Error::CredentialsRequired => plain(Code::CREDENTIALS_REQUIRED),
            Error::TimedOut => plain(Code::REQUEST_TIMEOUT),
            Error::Protocol(detail) => detailed(Code::BAD_RESPONSE, detail),
            Error::InvalidUsage(detail) => Self::new(Code::INVALID_USAGE, detail),
            Error::TopicDeleted => Self::new(Reason::NoSuchTopic.into(), error),
            Error::RecordsLost(_) => Self::new(Code::RECORDS_LOST, error),
            Error::AssignmentLost => Self::new(Reason::NotOwner.into(), error),
            Error::TooLarge { .. } | Error::ResponseTooLarge { .. } => {
                Self::new(Reason::FrameTooLarge.into(), error)
            }
        };
        Self {
            outcome_unknown: error.effect() == Effect::Unknown,
            broker: error.broker().map(str::to_owned),
            ..failure
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_keep_their_context_and_tell_whether_the_request_was_sent() {
        let failure = Failure::classify(&anyhow::Error::from(Error::TimedOut).context("cannot commit"));
        assert_eq!(
            failure.to_string(),
            "request_timeout: cannot commit: The broker did not respond in time."
        );
        assert!(failure.outcome_unknown);

        let failure = Failure::from(&Error::ConnectFailed(io::Error::from(io::ErrorKind::TimedOut).into()));
        assert_eq!(failure.to_string(), "connect_failed: Cannot connect to the broker: timed out");
        assert!(!failure.outcome_unknown);
    }

    #[test]
    fn only_a_command_that_writes_can_have_an_unknown_outcome() {
        for (line, writes) in [
            ("acl add allow ann read --topic t", true),
            ("topic create list", true),
            ("cluster add", false),
            ("topic ls", false),
            ("topic trash", false),
        ] {
            let words = std::iter::once("malachi").chain(line.split(' '));
            let matches =
                <crate::Cli as clap::CommandFactory>::command().try_get_matches_from(words).expect(line);
            assert_eq!(Invocation::new(&matches).writes, writes, "{line}");
        }
    }

    #[test]
    #[cfg(feature = "server")]
    fn read_only_commands_exist_and_ask_for_no_consent() {
        let root = <crate::Cli as clap::CommandFactory>::command();
        for (parents, names) in READ_ONLY {
            for name in *names {
                let mut path = parents.split_whitespace().chain([*name]);
                let command = path.try_fold(&root, |parent, word| parent.find_subcommand(word)).expect(name);
                assert_eq!(command.get_name(), *name, "list the name instead of an alias");
                assert!(
                    command.get_arguments().all(|option| option.get_long() != Some("yes")),
                    "{parents} {name}"
                );
            }
        }
    }

    #[test]
    fn local_codes_differ_from_broker_codes() {
        for code in Code::LOCAL {
            assert_eq!(Reason::from_token(code.name.as_bytes()), None);
        }
    }
}
