//! `malachi config get`, `set` and `unset`: the settings of a running cluster, its policies and its topics.

use std::process::ExitCode;

use client::topic_setup::{Change, ConfigScope, SettingChanges};
use client::{Client, Reason};
use types::settings::{self, Changes, Definition, Scope};
use views::config::{ConfigSource, ConfigValue, LiveConfig, Risk, may_have_risks, plain_value};

use crate::command::consent::Consent;
use crate::connect::{self, ConnectArgs};
use crate::failure::{self, Code};
use crate::print::{self, Table};

/// Subcommands of `config` that ask a broker.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Show the settings in effect for the cluster, a topic or a policy, and the source of each
    Get {
        /// Show only these settings
        #[arg(value_name = "NAME")]
        settings: Vec<String>,
        #[command(flatten)]
        target: Target,
    },
    /// Change settings of the cluster, a topic or a policy without a restart
    ///
    /// A value of the cluster overrides the nodes' environment until you unset it. If the change lets retention
    /// or compaction delete existing records, the command shows how many and asks first.
    Set {
        /// Such as retention.ms=7d, retention.topic.bytes=10GiB, retention.ms=off or log.level=debug
        #[arg(value_name = "NAME=VALUE", required = true, allow_negative_numbers = true)]
        settings: Vec<String>,
        #[command(flatten)]
        consent: Consent,
        #[command(flatten)]
        target: Target,
    },
    /// Remove values of the cluster, a topic or a policy, so that the inherited ones apply again
    Unset {
        /// The settings to remove
        #[arg(value_name = "NAME", required = true)]
        settings: Vec<String>,
        #[command(flatten)]
        consent: Consent,
        #[command(flatten)]
        target: Target,
    },
}

/// Whose settings to use.
#[derive(Debug, clap::Args)]
pub(crate) struct Target {
    /// Use this topic's settings instead of the cluster's
    #[arg(long, conflicts_with = "policy")]
    topic: Option<String>,
    /// Use this policy's settings instead of the cluster's
    #[arg(long)]
    policy: Option<String>,
    /// Use the settings of the node with this broker id or name instead of the cluster's
    #[arg(long, conflicts_with_all = ["topic", "policy", "group"])]
    node: Option<String>,
    /// Use this Kafka consumer group's settings instead of the cluster's
    #[arg(long, conflicts_with_all = ["topic", "policy"])]
    group: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl Target {
    fn scope(&self) -> ConfigScope {
        match self {
            Self { topic: Some(topic), .. } => ConfigScope::Topic(Some(topic.clone().into())),
            Self { policy: Some(policy), .. } => ConfigScope::Policy(Some(policy.clone().into())),
            Self { node: Some(node), .. } => ConfigScope::Broker(Some(node.clone().into())),
            Self { group: Some(group), .. } => ConfigScope::Group(Some(group.clone().into())),
            _ => ConfigScope::Cluster,
        }
    }
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Get { settings, target } => {
            let names = settings.iter().map(|name| Ok(find(name)?.name));
            let names: Vec<&str> = names.collect::<anyhow::Result<_>>()?;
            let client = target.connect.open(connect::ADMIN).await?;
            show(&client, &target, &names).await?;
        }
        Command::Set { settings, consent, target } => {
            change(&target, consent, assignments(&settings)?).await?
        }
        Command::Unset { settings, consent, target } => {
            let removals = settings.iter().map(|name| Edit { name, value: None });
            change(&target, consent, removals.collect()).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// One change, as it was typed.
struct Edit<'a> {
    name: &'a str,
    value: Option<&'a str>,
}

/// Reads `NAME=VALUE` pairs, or one `NAME VALUE`.
fn assignments(words: &[String]) -> anyhow::Result<Vec<Edit<'_>>> {
    if let [name, value] = words
        && !name.contains('=')
    {
        return Ok(vec![Edit { name, value: Some(value) }]);
    }
    let mut edits = Vec::new();
    for word in words {
        let (name, value) = word
            .split_once('=')
            .ok_or_else(|| failure::usage(format!("expected NAME=VALUE, not {word:?}")))?;
        edits.push(Edit { name, value: Some(value) });
    }
    Ok(edits)
}

/// Finds a setting by its name, by its variable, or by the name that Kafka's brokers give it.
fn find(name: &str) -> anyhow::Result<&'static Definition> {
    let variable = name.strip_prefix("MALACHI_").unwrap_or(name);
    let is_named = |row: &&Definition| {
        row.name == name
            || row.variable.is_some_and(|own| own.name == variable)
            || row.broker_name == Some(name)
    };
    settings::ALL.iter().find(is_named).ok_or_else(|| {
        failure::usage(format!("there is no live setting {name:?}; `malachi config get` lists them"))
    })
}

fn wrong_scope(definition: &Definition, scope: Scope) -> anyhow::Error {
    let advice = if definition.has_scope(Scope::Cluster) {
        "leave out --topic, --policy, --node and --group"
    } else if definition.has_scope(Scope::Topic) {
        "use --topic"
    } else if definition.has_scope(Scope::Group) {
        "use --group"
    } else {
        "use --policy"
    };
    failure::usage(format!("{} is not a {scope} setting; {advice}", definition.name))
}

fn checked(scope: Scope, edits: Vec<Edit<'_>>) -> anyhow::Result<Changes> {
    let mut changes = Changes::new();
    for edit in edits {
        let definition = find(edit.name)?;
        let name = definition.name;
        anyhow::ensure!(definition.has_scope(scope), wrong_scope(definition, scope));
        let value = edit.value.map(|text| plain_value(definition, text.trim()));
        settings::check(scope, name, value.as_deref()).map_err(|error| failure::usage(error.to_string()))?;
        if changes.insert(name.to_owned(), value).is_some() {
            return Err(failure::usage(format!("{name} is given twice")));
        }
    }
    Ok(changes)
}

async fn change(target: &Target, consent: Consent, edits: Vec<Edit<'_>>) -> anyhow::Result<()> {
    let scope = target.scope();
    let changes = checked(scope.kind(), edits)?;
    let pairs = changes.clone().into_iter().map(|(name, value)| (name.into(), value.map(Into::into)));
    let settings = SettingChanges(pairs.collect());
    let client = target.connect.open(connect::ADMIN).await?;
    consent.obtain(&client, Change::Configure(&scope, &settings)).await?;
    confirm_risks(&client, consent, &scope, &changes).await?;
    client.configure(scope.clone(), settings).await.map_err(|error| explained(&scope, error))?;
    let names = Vec::from_iter(changes.keys().map(String::as_str));
    show(&client, target, &names)
        .await
        .map_err(|error| error.context("the change was made, but cannot be shown"))
}

fn explained(scope: &ConfigScope, error: client::Error) -> anyhow::Error {
    let Some(reason) = error.reason() else { return error.into() };
    let Some(cause) = scope.explain(reason) else { return error.into() };
    let next_step = if reason == Reason::GroupActive {
        "Stop its consumers, change the setting, and start them again."
    } else {
        "Choose another group name, or delete that group."
    };
    failure::error(Code { next_step, ..reason.into() }, cause)
}

async fn confirm_risks(
    client: &Client,
    consent: Consent,
    scope: &ConfigScope,
    changes: &Changes,
) -> anyhow::Result<()> {
    if !may_have_risks(scope.kind(), changes) {
        return Ok(());
    }
    for Risk { name, effect, .. } in read(client, scope.clone()).await?.risks_of(scope.kind(), changes) {
        print::note(&format_args!("After this change, {effect}."));
        consent.confirm(&format!("This change of {name} is risky."))?;
    }
    Ok(())
}

async fn read(client: &Client, scope: ConfigScope) -> anyhow::Result<LiveConfig> {
    Ok(serde_json::from_slice(&client.describe_config(scope).await?)?)
}

/// The cluster's `retention.bytes`, if it limits the topic. Neither the topic's policy nor its own settings show it.
pub(crate) async fn inherited_retention_bytes(client: &Client, topic: &str) -> Option<u64> {
    let config = read(client, ConfigScope::Topic(Some(topic.to_owned().into()))).await.ok()?;
    let setting = config.settings.iter().find(|setting| setting.name == settings::RETENTION_BYTES)?;
    setting.value.parse().ok().filter(|_| setting.source != ConfigSource::Topic)
}

/// Prints the named settings, or all if none is named.
async fn show(client: &Client, target: &Target, names: &[&str]) -> anyhow::Result<()> {
    let mut config = read(client, target.scope()).await?;
    if let Some(name) = names.iter().find(|name| config.settings.iter().all(|setting| setting.name != **name))
    {
        return Err(wrong_scope(find(name)?, target.scope().kind()));
    }
    config.settings.retain(|setting| names.is_empty() || names.contains(&setting.name.as_str()));
    if target.json {
        return Ok(print::json(&config)?);
    }
    for warning in &config.warnings {
        print::note(&format_args!("warning: {}", print::printable(warning)));
    }
    for (broker, own) in &config.brokers {
        for (name, value) in own.iter().filter(|(name, _)| names.is_empty() || names.contains(&name.as_str()))
        {
            print::note(&print::printable(&format!("note: the broker {broker} has its own {name}={value}")));
        }
    }
    let policy = print::printable(config.policy.as_deref().unwrap_or_default());
    let mut table = Table::new(&["SETTING", "VALUE", "SOURCE"]);
    for ConfigValue { name, value, source, overridden, has_effect, capped_at, .. } in config.settings {
        if !has_effect && source == ConfigSource::Default && names.is_empty() {
            continue;
        }
        if let Some(own) = overridden.filter(|_| source != ConfigSource::Cluster) {
            let own = print::printable(&own);
            print::note(&format_args!(
                "warning: the policy \"{policy}\" overrides the topic's own {name}={own}"
            ));
        }
        let source = match source {
            ConfigSource::Default => "default".to_owned(),
            ConfigSource::Environment => "environment".to_owned(),
            ConfigSource::Cluster => "cluster".to_owned(),
            ConfigSource::Broker => "broker".to_owned(),
            ConfigSource::Group => "group".to_owned(),
            ConfigSource::Topic => "topic".to_owned(),
            ConfigSource::Policy => format!("policy \"{policy}\""),
            ConfigSource::UndefinedPolicy => format!("policy \"{policy}\" (undefined)"),
            ConfigSource::Recall => "recall".to_owned(),
        };
        let source = match capped_at {
            Some(_) => format!("the node's limit (set to {} by {source})", print::printable(&value)),
            None => source,
        };
        let value = capped_at.unwrap_or(value);
        let value = if value.is_empty() { "-".to_owned() } else { print::printable(&value) };
        let value = crate::units::setting_cell(&name, value);
        let mark = if has_effect { "" } else { " (no effect)" };
        table.row(vec![name, value, source + mark]);
    }
    Ok(table.print("(no settings)")?)
}
