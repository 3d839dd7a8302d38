//! Subcommand dispatch. Each subcommand has its own module.

mod accept_loss;
mod acl;
mod acl_words;
mod backup;
mod cert;
mod clients;
mod cluster;
mod completions;
mod config;
mod consent;
mod consume;
#[cfg(feature = "server")]
mod data;
mod debug;
mod decoding;
mod delete_key;
mod doctor;
mod exec;
mod explain;
mod explain_topic;
mod flag;
mod group;
mod group_position;
mod group_replay;
mod group_share;
mod group_skip;
mod group_topics;
#[cfg(feature = "server")]
mod health;
mod import;
mod loadtest;
mod node;
mod output;
pub(crate) mod partitions;
mod pipe;
mod policy;
mod produce;
mod profile;
mod quota;
mod range;
mod reading;
mod rebalance;
mod reshard;
mod ring;
mod segment;
#[cfg(feature = "server")]
mod server;
mod subscribe;
mod tier;
mod topic;
mod transaction;
mod trash;
mod upgrade;
mod user;

use std::pin::Pin;
use std::process::ExitCode;

use clap::{CommandFactory, Subcommand};

use crate::failure;

/// Top-level subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a broker in the foreground
    ///
    /// To try Malachi, use --dev. Settings come from environment variables and --config. `malachi config
    /// show` lists them.
    #[cfg(feature = "server")]
    Server(server::Args),
    /// Produce one record for each line of standard input or a file
    ///
    /// Each line is sent as soon as it is read. Ctrl-D, Ctrl-C and SIGTERM wait until all lines that were read
    /// are acknowledged. At an invalid line, the lines before it are stored and the command fails.
    ///
    /// The topic must exist, unless you use --create. A record is acknowledged once a majority of its
    /// replicas has fsynced it. The producer is idempotent, so its automatic retries create no duplicates.
    Produce(produce::Args),
    /// Consume records from a topic and print them
    ///
    /// Starts at the earliest record, or at the committed position of --group. Unlike kafka-console-consumer,
    /// it exits at the end of the topic unless you use --follow. Delivery is at-least-once.
    Consume(consume::Args),
    /// Stream records from a topic as they arrive
    ///
    /// Like `consume --follow`, it starts at the earliest record; use --from-end for new records only. With
    /// --group, the broker pushes each member its share, and a second run resumes where the first stopped.
    Subscribe(subscribe::Args),
    /// Create, list, describe, alter, seal and delete topics
    #[command(subcommand)]
    Topic(topic::Command),
    /// List, split and merge a topic's key ranges (similar to Kafka partitions)
    ///
    /// A range is an ordered log for one interval of key hashes. Unlike partitions, ranges split and merge
    /// while the topic is in use, and records with the same key stay in order.
    #[command(subcommand)]
    Range(range::Command),
    /// List and verify a topic's segments and their replicas
    ///
    /// A range is stored as a sequence of segments. Unlike in Kafka, each segment has its own replica set. A
    /// sealed segment accepts no more records.
    #[command(subcommand)]
    Segment(segment::Command),
    /// Diagnose a topic, a partition, a node, a consumer group or the cluster's balance
    #[command(subcommand)]
    Explain(explain::Command),
    /// Check a running cluster against the production checklist, and say what to change
    ///
    /// Checks every node through one admin connection, and changes nothing. Exits with 2 if a check fails,
    /// otherwise with 3 if one could not be made, and with 1 if it cannot query the cluster at all.
    Doctor(doctor::Args),
    /// Collect a diagnostic archive from all nodes, without secrets or records
    #[command(subcommand)]
    Debug(debug::Command),
    /// Exit with 0 if the broker on this machine is ready, or print the cause and exit with 1
    ///
    /// Asks /ready on the dashboard port, without a login. Run it with the broker's environment and
    /// configuration file, from which it takes the address, TLS and the PROXY protocol.
    #[cfg(feature = "server")]
    Health(health::Args),
    /// Manage storage policies: retention, replica placement and automatic splitting
    ///
    /// A policy is a named set of settings, similar to Kafka's topic configs. Create one with `malachi policy
    /// define`, then apply it to topics with `malachi policy bind`.
    #[command(subcommand)]
    Policy(policy::Command),
    /// List, describe, create, reset and delete consumer groups
    ///
    /// A consumer group has a committed position in each topic that it reads, which is the equivalent of
    /// Kafka's committed offsets.
    #[command(subcommand)]
    Group(group::Command),
    /// List the open transactions of Kafka producers, and abort one
    #[command(subcommand)]
    Transaction(transaction::Command),
    /// Save brokers, TLS and credentials under a name, for all other commands
    ///
    /// Flags override environment variables, which override the profile. With --profile on the command line,
    /// the variables are ignored. Profiles are stored in ~/.config/malachi/profiles.toml, with mode 0600.
    #[command(subcommand, alias = "context")]
    Profile(profile::Command),
    /// Manage users, passwords and roles
    #[command(subcommand)]
    User(user::Command),
    /// Manage access control lists
    ///
    /// A grant is short for a few allow rules. A user with the produce or consume permission has that access to every
    /// topic, unless a rule denies it or the broker sets MALACHI_ACL_STRICT.
    #[command(subcommand)]
    Acl(acl::Command),
    /// Find the clients that cause the most load or errors
    #[command(subcommand)]
    Client(clients::Command),
    /// Limit the rates of users, client ids and addresses
    #[command(subcommand)]
    Quota(quota::Command),
    /// Show cluster status, add, drain or remove nodes, and manage metadata shards
    #[command(subcommand)]
    Cluster(cluster::Command),
    /// List and describe the nodes (brokers)
    ///
    /// To add, drain or remove one, see `malachi cluster`.
    #[command(subcommand)]
    Node(node::Command),
    /// Follow, check and finalize a rolling upgrade
    #[command(subcommand)]
    Upgrade(upgrade::Command),
    /// Keep old records and continuous backups in object storage
    ///
    /// With a location, the cluster uploads sealed segments, keeps only recent ones on its disks, and backs
    /// itself up every 5 minutes. Consumers read both tiers alike.
    #[command(subcommand)]
    Tier(tier::Command),
    /// Create, list and verify backups of a running cluster
    #[command(subcommand)]
    Backup(backup::Command),
    /// Restore a backup into a running, empty cluster of any size
    ///
    /// Checks the whole backup before it writes anything. If it is interrupted, run it again. Records keep
    /// their append times, so the cluster's retention limits apply to them at once.
    Restore(backup::Restore),
    /// Migrate topics and consumer groups from Kafka
    #[command(subcommand)]
    Import(import::Command),
    /// Benchmark a broker and verify that all acknowledged records were stored
    Loadtest(Box<loadtest::Args>),
    /// Create a CA and TLS certificates for nodes and clients
    ///
    /// Works on local files and needs no broker. A node's certificate serves its peer, client and HTTP ports.
    #[command(subcommand)]
    Cert(cert::Command),
    /// Show and change live settings, or check a broker's configuration
    #[command(subcommand)]
    Config(config::Command),
    /// Inspect, verify, export or recover the data directories of a stopped node
    ///
    /// These commands need no broker or quorum. Only `recover --force` and `rebuild-meta` modify files.
    #[cfg(feature = "server")]
    #[command(subcommand)]
    Data(data::Command),
    /// Generate a shell completion script
    ///
    /// For example: `malachi completions bash > ~/.local/share/bash-completion/completions/malachi`.
    Completions(completions::Args),
    /// Print the release of this program
    ///
    /// `malachi upgrade status` shows the release of each node.
    Version,
}

impl Command {
    pub(crate) fn run(self) -> ExitCode {
        match self {
            #[cfg(feature = "server")]
            Self::Server(args) => server::run(args),
            Self::Produce(args) => client_command(produce::run(args)),
            Self::Consume(args) => client_command(consume::run(args)),
            Self::Subscribe(args) => client_command(subscribe::run(args)),
            Self::Topic(command) => client_command(topic::run(command)),
            Self::Range(command) => client_command(range::run(command)),
            Self::Segment(command) => client_command(segment::run(command)),
            Self::Explain(command) => client_command(explain::run(command)),
            Self::Doctor(args) => client_command(doctor::run(args)),
            Self::Debug(command) => client_command(debug::run(command)),
            #[cfg(feature = "server")]
            Self::Health(args) => run_with_threads(1, Box::pin(health::run(args))),
            Self::Policy(command) => client_command(policy::run(command)),
            Self::Group(command) => client_command(group::run(command)),
            Self::Transaction(command) => client_command(transaction::run(command)),
            Self::User(command) => client_command(user::run(command)),
            Self::Acl(command) => client_command(acl::run(command)),
            Self::Client(command) => client_command(clients::run(command)),
            Self::Quota(command) => client_command(quota::run(command)),
            Self::Cluster(command) => client_command(cluster::run(command)),
            Self::Node(command) => client_command(node::run(command)),
            Self::Upgrade(command) => client_command(upgrade::run(command)),
            Self::Tier(command) => client_command(tier::run(command)),
            Self::Backup(command) => client_command(backup::run(command)),
            Self::Restore(args) => client_command(backup::restore(args)),
            Self::Import(command) => client_command(import::run(command)),
            Self::Loadtest(args) => run_with_threads(args.threads(), Box::pin(loadtest::run(*args))),
            Self::Config(config::Command::Live(command)) => client_command(config::live::run(*command)),
            #[cfg(feature = "server")]
            Self::Config(config::Command::Local(command)) => finish(config::local::run(command)),
            #[cfg(feature = "server")]
            Self::Data(command) => finish(data::run(&command)),
            Self::Profile(command) => finish(profile::run(command)),
            Self::Cert(command) => finish(cert::run(command)),
            Self::Completions(args) => finish(completions::run(&args)),
            Self::Version => finish(print_version()),
        }
    }
}

fn print_version() -> anyhow::Result<ExitCode> {
    crate::print::line(&crate::Cli::command().render_version().trim_end())?;
    Ok(ExitCode::SUCCESS)
}

fn client_command(command: impl Future<Output = anyhow::Result<ExitCode>>) -> ExitCode {
    run_with_threads(2, Box::pin(command))
}

/// Not generic: `block_on` would be compiled for each command, with up to three copies of the command's own code.
fn run_with_threads(
    threads: usize,
    command: Pin<Box<dyn Future<Output = anyhow::Result<ExitCode>> + '_>>,
) -> ExitCode {
    #[cfg(feature = "server")]
    for warning in ::server::config::misspelt_client_variables() {
        crate::print::note(&format_args!("warning: {warning}"));
    }
    let runtime = match threads {
        1 => tokio::runtime::Builder::new_current_thread().enable_all().build(),
        _ => tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build(),
    };
    finish(match runtime {
        Ok(runtime) => runtime.block_on(command).map_err(|error| runtime.block_on(failure::suggest(error))),
        Err(error) => Err(error.into()),
    })
}

fn finish(result: anyhow::Result<ExitCode>) -> ExitCode {
    result.unwrap_or_else(|error| {
        failure::report(&error);
        ExitCode::FAILURE
    })
}
