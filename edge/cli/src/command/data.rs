//! `malachi data`: inspects, verifies, exports and recovers the data directories of a stopped node.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use serde_json::{Value, json};
use server::offline::{Cause, Depth, Gap, NodeData, Recovery, SegmentReport, Topic};
use types::Offset;

use super::consent::Consent;
use crate::failure::{self, Code};
use crate::print::{self, Table};

/// Subcommands of `data`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the topics and segments on a stopped node, without reading sealed segments
    Inspect(Source),
    /// Check every batch and the Raft log on a stopped node, and exit with status 1 on damage
    Verify(Source),
    /// Write a topic's intact records to a file that `malachi produce --format json` reads
    ///
    /// Preserves keys, values, headers, timestamps and the order of each key's records. If records are
    /// damaged or not on this node, it exports the rest, reports each gap and exits with status 1.
    Export(Export),
    /// Force a new one-node cluster from a stopped node, after Raft log damage
    ///
    /// If a cluster has only lost a quorum, use `malachi cluster recover`, which keeps all surviving nodes.
    ///
    /// Keeps the topics, users and committed positions that this node knows, removes all other nodes, and
    /// changes the cluster ID so that they cannot return. What only they held is lost. Run it on one node
    /// only. The old Raft files are kept as a backup.
    Recover(Recover),
    /// Rebuild a replica's corrupt or missing copy.meta from its log, on a stopped node
    ///
    /// Use it when no other replica of the segment is intact. The log is not modified. The replica serves
    /// its records again, and never accepts new ones.
    RebuildMeta(RebuildMeta),
}

/// The arguments of every `data` subcommand.
#[derive(Debug, clap::Args)]
pub(crate) struct Source {
    /// The node's directory of segment replicas
    #[arg(long, value_name = "DIR", env = "MALACHI_LOG_DATA_DIR", default_value = "data/log")]
    log_dir: PathBuf,
    /// The node's Raft directory, which may be corrupt or missing
    #[arg(long, value_name = "DIR", env = raft_dir_variable(), default_value = "data/raft")]
    raft_dir: PathBuf,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

/// The variable behind `--raft-dir`, and its older name.
const RAFT_DIR_VARIABLES: [&str; 2] = ["MALACHI_RAFT_DATA_DIR", "MALACHI_RA_DATA_DIR"];

pub(super) fn raft_dir_variable() -> &'static str {
    RAFT_DIR_VARIABLES
        .into_iter()
        .find(|name| std::env::var_os(name).is_some())
        .unwrap_or(RAFT_DIR_VARIABLES[0])
}

/// Arguments of `data rebuild-meta`.
#[derive(Debug, clap::Args)]
pub(crate) struct RebuildMeta {
    /// The segment, as shown by `malachi data inspect`
    segment: String,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    source: Source,
}

/// Arguments of `data export`.
#[derive(Debug, clap::Args)]
pub(crate) struct Export {
    /// Topic name or ID, as shown by `malachi data inspect`
    topic: String,
    /// File to create, outside the data directories
    #[arg(long, short, value_name = "FILE")]
    output: PathBuf,
    #[command(flatten)]
    source: Source,
}

/// Arguments of `data recover`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("mode").required(true))]
pub(crate) struct Recover {
    /// Show what is kept and what may be lost, without changing anything
    #[arg(long, group = "mode")]
    dry_run: bool,
    /// Accept the loss and rewrite the Raft directory
    #[arg(long, group = "mode")]
    force: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    source: Source,
}

pub(crate) fn run(command: &Command) -> anyhow::Result<ExitCode> {
    if matches!(RAFT_DIR_VARIABLES.map(std::env::var_os), [Some(new), Some(old)] if new != old) {
        return Err(failure::usage(format!("{} differ; remove one", RAFT_DIR_VARIABLES.join(" and "))));
    }
    let source = match command {
        Command::Inspect(source) | Command::Verify(source) | Command::Export(Export { source, .. }) => source,
        Command::RebuildMeta(args) => return rebuild_meta(args).map(|()| ExitCode::SUCCESS),
        Command::Recover(args) => return recover(args).map(|()| ExitCode::SUCCESS),
    };
    let mut progress = print::Progress::of("reading the data directories");
    let data = NodeData::open(&source.log_dir, &source.raft_dir)?;
    let topics = match command {
        Command::Export(args) => vec![export(&data, args)?],
        Command::Verify(_) => data.read_all(Depth::All)?,
        _ => data.read_all(Depth::Unsealed)?,
    };
    progress.finish();
    let report = Report { data, topics };
    if source.json {
        print::line(&report.to_json())?
    } else {
        report.print()?
    }
    let gaps = report.segments().flat_map(|segment| &segment.gaps);
    match command {
        Command::Inspect(_) | Command::RebuildMeta(_) | Command::Recover(_) => {}
        Command::Verify(_) => {
            let gaps = gaps.filter(|gap| !matches!(gap.cause, Cause::NotLocal | Cause::Remote)).count();
            let problems = report.problems().len();
            if gaps + problems > 0 {
                let cause = format!("found {gaps} gap(s) and {problems} other problem(s)");
                return Err(failure::error(Code::DATA_DAMAGED, cause));
            }
        }
        Command::Export(args) => {
            if let gaps @ 1.. = gaps.count() {
                let records = report.records();
                let output = args.output.display();
                let cause = format!("wrote {records} record(s) to {output}, with {gaps} gap(s)");
                return Err(failure::error(Code::EXPORT_INCOMPLETE, cause));
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

type TopicReport = (Topic, Vec<SegmentReport>);

fn recover(args: &Recover) -> anyhow::Result<()> {
    let Source { log_dir, raft_dir, json } = &args.source;
    let mut backup = if args.force { Recovery::resume(log_dir, raft_dir)? } else { None };
    let mut report = json!({ "dry_run": args.dry_run, "resumed": backup.is_some() });
    if backup.is_none() {
        let mut progress = print::Progress::of("reading the data directories");
        let plan = Recovery::plan(log_dir, raft_dir)?;
        progress.finish();
        let risks = plan.risks.iter().map(|risk| json!({ "kind": risk.kind, "detail": risk.detail }));
        report["plan"] = json!({
            "topics": plan.topics,
            "records": plan.records,
            "users": plan.users,
            "removed_nodes": plan.removed_nodes,
            "corrections": plan.corrections,
            "may_lose": risks.collect::<Value>(),
        });
        if !json {
            print_plan(&plan)?;
        }
        if args.force {
            args.consent.confirm_permanent(
                "This node will become a new cluster. The other nodes can never rejoin, and what only they had will \
                 be lost.",
            )?;
            backup = Some(plan.apply().context("recovery is incomplete; fix the cause and run it again")?);
        }
    }
    report["backup"] = json!(backup);
    Ok(match backup {
        _ if *json => print::line(&report),
        None => print::line(&"dry run: nothing was changed; use --force to recover"),
        Some(name) => {
            print::line(&format_args!("recovered; the backup is {}", raft_dir.join(name).display()))
        }
    }?)
}

fn print_plan(plan: &Recovery) -> io::Result<()> {
    let Recovery { records, topics, users, .. } = plan;
    let mut lines = vec![format!("keep: {records} record(s) in {} topic(s), {users} user(s)", topics.len())];
    lines.extend(plan.removed_nodes.iter().map(|name| format!("remove: node {name}")));
    lines.extend(plan.corrections.iter().map(|correction| format!("repair: {correction}")));
    lines.extend(plan.risks.iter().map(|risk| format!("may lose ({}): {}", risk.kind, risk.detail)));
    let advice = "note: if other nodes survive, `malachi cluster recover` keeps them and their records";
    lines.extend((!plan.removed_nodes.is_empty()).then(|| advice.to_owned()));
    lines.extend(plan.risks.is_empty().then(|| "no loss found".to_owned()));
    lines.iter().try_for_each(|line| print::line(&print::printable(line)))
}

fn rebuild_meta(RebuildMeta { segment, consent, source }: &RebuildMeta) -> anyhow::Result<()> {
    consent.confirm_permanent(
        "The replica's copy.meta will be replaced, and it will never accept a record again.",
    )?;
    let end_known = server::offline::rebuild_meta(&source.log_dir, &source.raft_dir, segment)?;
    if source.json {
        return Ok(print::line(&json!({ "segment": segment, "end_known": end_known }))?);
    }
    let note = if end_known {
        ""
    } else {
        "; its end is unknown, so readers may be notified of a possible loss after it"
    };
    Ok(print::line(&format_args!("rebuilt the copy.meta of {segment}{note}"))?)
}

fn export(data: &NodeData, args: &Export) -> anyhow::Result<TopicReport> {
    let topic = find_topic(data, &args.topic)?;
    let context = || format!("cannot write {}", args.output.display());
    let parent = args.output.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new(".")).canonicalize().with_context(context)?;
    let contains_output = |dir: &Path| dir.canonicalize().is_ok_and(|dir| parent.starts_with(dir));
    if contains_output(&args.source.log_dir) || contains_output(&args.source.raft_dir) {
        return Err(failure::usage("--output must be outside the data directories"));
    }
    let file =
        File::options().write(true).create_new(true).mode(0o600).open(&args.output).with_context(context)?;
    let write = || -> io::Result<_> {
        let mut out = BufWriter::new(file);
        let segments = data.export(&topic, |line| writeln!(out, "{line}"))?;
        // The operator may erase the source next.
        out.into_inner()?.sync_all()?;
        File::open(&parent)?.sync_all()?;
        Ok(segments)
    };
    // A partial file would pass for a complete export.
    let segments = write().inspect_err(|_| drop(std::fs::remove_file(&args.output))).with_context(context)?;
    Ok((topic, segments))
}

fn find_topic(data: &NodeData, wanted: &str) -> anyhow::Result<Topic> {
    let mut topics = data.topics();
    topics.retain(|topic| topic.name.as_deref() == Some(wanted) || topic.id.to_string() == wanted);
    if topics.iter().any(|topic| !topic.is_trashed) {
        topics.retain(|topic| !topic.is_trashed);
    }
    // A deleted topic's replicas can outlive it, so a name can match twice.
    match topics.len() {
        1 => Ok(topics.remove(0)),
        count => Err(failure::usage(format!(
            "{count} topics match {wanted:?}; use a topic ID from `malachi data inspect`"
        ))),
    }
}

struct Report {
    data: NodeData,
    topics: Vec<TopicReport>,
}

impl Report {
    fn segments(&self) -> impl Iterator<Item = &SegmentReport> {
        self.topics.iter().flat_map(|(_, segments)| segments)
    }

    fn records(&self) -> u64 {
        self.segments().map(|segment| segment.records).sum()
    }

    fn problems(&self) -> Vec<String> {
        let mut problems = self.data.problems.clone();
        for segment in self.segments() {
            problems.extend(segment.problems.iter().map(|problem| format!("{}: {problem}", segment.id)));
        }
        problems
    }

    fn to_json(&self) -> Value {
        let topics = self.topics.iter().map(|(topic, segments)| {
            json!({
                "id": topic.id.to_string(),
                "name": topic.name,
                "in_metadata": topic.in_metadata,
                "segments": segments.iter().map(segment_json).collect::<Value>(),
            })
        });
        let gaps =
            self.segments().flat_map(|segment| segment.gaps.iter().map(move |gap| gap_json(segment, gap)));
        json!({
            "node": self.data.node.map(|node| node.to_string()),
            "records": self.records(),
            "topics": topics.collect::<Value>(),
            "gaps": gaps.collect::<Value>(),
            "problems": self.problems(),
        })
    }

    fn print(&self) -> io::Result<()> {
        let mut table = Table::new(&["TOPIC", "SEGMENT", "REPLICA", "START", "SEALED END", "RECORDS"]);
        let mut notes: Vec<String> =
            self.problems().iter().map(|problem| format!("problem: {problem}")).collect();
        for (topic, segments) in &self.topics {
            let name = topic.name.clone().unwrap_or_else(|| topic.id.to_string());
            if !topic.in_metadata {
                notes.push(format!("note: {name} is not in the metadata; missing segments may go unnoticed"));
            }
            if segments.iter().any(|segment| segment.may_lag) {
                notes.push(format!("note: {name} has unsealed segments; other nodes may have newer records"));
            }
            if segments.is_empty() {
                table.row([name.as_str(), "-", "-", "-", "-", "0"].map(String::from).into());
            }
            for SegmentReport { id, state, start, sealed_end, records, torn_tail, gaps, .. } in segments {
                let [start, end] = [start, sealed_end].map(|offset| offset_or(*offset, "-"));
                table.row(vec![
                    name.clone(),
                    id.to_string(),
                    (*state).to_owned(),
                    start,
                    end,
                    records.to_string(),
                ]);
                notes.extend(gaps.iter().map(|gap| format!("gap: {id}: {gap}")));
                notes
                    .extend(torn_tail.then(|| format!("note: {id} ends in a torn write, which was skipped")));
            }
        }
        table.print("No topics.")?;
        notes.iter().try_for_each(|note| print::line(&print::printable(note)))?;
        print::line(&format_args!("{} record(s) in {} topic(s)", self.records(), self.topics.len()))
    }
}

fn segment_json(segment: &SegmentReport) -> Value {
    json!({
        "id": segment.id.to_string(),
        "replica": segment.state,
        "start": segment.start.map(|offset| offset.0),
        "sealed_end": segment.sealed_end.map(|offset| offset.0),
        "records": segment.records,
        "torn_tail": segment.torn_tail,
        "may_lag": segment.may_lag,
    })
}

fn gap_json(segment: &SegmentReport, gap: &Gap) -> Value {
    json!({
        "segment": segment.id.to_string(),
        "cause": gap.cause.name(),
        "start": gap.start.map(|offset| offset.0),
        "end": gap.end.map(|offset| offset.0),
        "records": gap.records(),
        "bytes": gap.bytes,
    })
}

fn offset_or(offset: Option<Offset>, unknown: &str) -> String {
    offset.map_or_else(|| unknown.to_owned(), |offset| offset.to_string())
}
