//! One imported topic: its settings, its creation, and whether the source still continues the copy.

use std::cell::Cell;
use std::fmt::{self, Display};
use std::rc::Rc;

use client::{Client, ImportState, TopicImport};
use types::settings::{self, CLEANUP_POLICY};

use crate::source::{Log, Original};
use crate::{Error, Options, Result, Source, TopicReport, cannot};

/// These decide which records a topic accepts and keeps, so the source's broker defaults are copied too.
const INHERITED: [&str; 8] = [
    CLEANUP_POLICY,
    settings::RETENTION_MS,
    settings::RETENTION_BYTES,
    settings::DELETE_RETENTION_MS,
    settings::COMPACTION_LAG_MS_MIN,
    settings::COMPACTION_LAG_MS_MAX,
    settings::MESSAGE_BYTES,
    settings::TIMESTAMP_TYPE,
];
/// The config source of a topic's own settings.
const TOPIC_CONFIG: i8 = 1;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    New,
    Importing,
    Finished,
}

pub(crate) struct Topic {
    pub(crate) name: Rc<str>,
    pub(crate) state: State,
    pub(crate) is_compacted: bool,
    pub(crate) partitions: Vec<Partition>,
    /// Whether the source is a Malachi topic whose key routing a fixed topic cannot have.
    is_elastic: bool,
    identity: String,
    settings: Vec<(String, String)>,
    /// The starts that this process last sent to the target.
    starts: Vec<u64>,
}

pub(crate) struct Partition {
    pub(crate) log: Log,
    /// The last stable offset when this process first saw the partition.
    pub(crate) goal: u64,
    /// The target's end.
    pub(crate) copied: Cell<u64>,
    /// The number of equal records, once the comparison has passed.
    pub(crate) compared: Cell<Option<u64>>,
}

impl Display for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "topic {:?}", self.name)
    }
}

impl Topic {
    /// Reads the topic's settings and its state in the target. Changes nothing. Also returns warnings.
    pub(crate) async fn inspect(
        source: &Source,
        client: &Client,
        options: &Options,
        original: Original,
    ) -> Result<(Self, Vec<String>)> {
        let Original { name, identity, logs, replication_factor } = original;
        let partition = |log: Log| Partition {
            goal: log.last_stable,
            copied: log.start.into(),
            compared: None.into(),
            log,
        };
        let mut topic = Self {
            name,
            state: State::New,
            is_compacted: false,
            is_elastic: false,
            starts: vec![0; logs.len()],
            partitions: logs.into_iter().map(partition).collect(),
            identity,
            settings: Vec::new(),
        };
        let mut warnings = topic.read_settings(source).await?;
        match topic.at(client).state().await.map_err(cannot("describe", &topic))? {
            ImportState::Absent => {
                warnings.extend(topic.check_routing(options)?);
                topic.create(client, true).await?;
                topic.check_name(client, options).await?;
                warnings.extend(topic.adopt_factor(source, client, replication_factor).await?);
            }
            ImportState::Importing { partitions } => {
                topic.check_count(partitions as usize, topic.partitions.len())?;
                topic.state = State::Importing;
                topic.read_ends(client).await?;
                // Either side may have been changed on purpose, so neither overwrites the other.
                let setup = client.describe_setup(&topic.name).await.map_err(cannot("describe", &topic))?;
                let own = setup.settings;
                for (name, value) in topic.settings.iter().filter(|it| !own.contains(it)) {
                    warnings.push(format!("{topic} has {name}={value} in Kafka, but another value here"));
                }
            }
            ImportState::Finished { .. } => {
                topic.state = State::Finished;
                warnings = vec![format!(
                    "the import of {topic} is already finished; later changes in Kafka are not copied"
                )];
            }
            ImportState::Other { source: Some(other) } => return Err(topic.replaced(&other, &topic.identity)),
            ImportState::Other { source: None } => {
                return Err(Error::Refused(format!("{topic} already exists here, and was not imported")));
            }
        }
        Ok((topic, warnings))
    }

    /// Returns a warning if the topic gets another factor, or keeps a single replica.
    async fn adopt_factor(
        &mut self,
        source: &Source,
        client: &Client,
        factor: usize,
    ) -> Result<Option<String>> {
        let alter = format!("malachi topic alter {} --replicas", self.name);
        // A single broker allows no other factor, so nobody has chosen this one.
        if factor <= 1 && source.brokers.len() == 1 {
            let nodes = client.cluster().await.map_err(cannot("describe", "the cluster"))?.nodes.len();
            return Ok((nodes > 1).then(|| {
                format!(
                    "{self} gets the default replication factor, because its factor 1 comes from a single broker \
                     (`{alter} 1` keeps it)"
                )
            }));
        }
        self.settings
            .push((settings::REPLICAS.to_owned(), factor.clamp(1, settings::REPLICAS_MAX).to_string()));
        match self.create(client, true).await {
            Err(Error::Target(_, client::Error::Refused(client::Reason::InvalidReplicationFactor))) => {
                self.settings.pop();
                Ok(Some(format!(
                    "{self} gets the default replication factor, because {factor} is not possible here"
                )))
            }
            Ok(()) if factor <= 1 => Ok(Some(format!(
                "{self} keeps its replication factor 1, so one disk can lose it (`{alter} 3` changes that)"
            ))),
            result => result.map(|()| None),
        }
    }

    /// Returns a warning if the operator has accepted that keys change their partitions.
    fn check_routing(&self, options: &Options) -> Result<Option<String>> {
        if !self.is_elastic || self.partitions.len() == 1 {
            return Ok(None);
        }
        let problem = format!(
            "{self} is elastic, and its copy would route keys to other partitions, so readers could get a key's new \
             values before its old ones"
        );
        if options.allow_rekey {
            return Ok(Some(problem));
        }
        Err(Error::Refused(format!(
            "{problem} (restore it from a backup, or accept that with --allow-rekey)"
        )))
    }

    async fn check_name(&self, client: &Client, options: &Options) -> Result<()> {
        if options.force {
            return Ok(());
        }
        match self.at(client).earlier_reader().await.map_err(cannot("find the consumers of", self))? {
            Some(reader) => Err(Error::ConsumersMaySkip(reader.objection(&self.name))),
            None => Ok(()),
        }
    }

    pub(crate) async fn is_compacted_in(&self, target: &Client) -> Result<bool> {
        let setup = target.describe_setup(&self.name).await.map_err(cannot("describe", self))?;
        Ok(setup.settings.iter().any(|(name, value)| enables_compaction(name, value)))
    }

    async fn read_settings(&mut self, source: &Source) -> Result<Vec<String>> {
        let mut warnings = Vec::new();
        for config in source.configs(&self.name).await? {
            let (name, Some(value)) = (config.name.as_str(), config.value.as_deref()) else { continue };
            self.is_compacted |= enables_compaction(name, value);
            self.is_elastic |= name == settings::KEY_ROUTING && value != settings::FIXED_ROUTING;
            // Throttles name the source's brokers.
            if config.config_source == TOPIC_CONFIG && !name.ends_with(".throttled.replicas")
                || INHERITED.contains(&name)
            {
                match settings::check(settings::Scope::Topic, name, Some(value)) {
                    Ok(()) => self.settings.push((name.to_owned(), value.to_owned())),
                    Err(error) => warnings.push(format!("a setting of {self} is not copied: {error}")),
                }
            }
        }
        Ok(warnings)
    }

    pub(crate) fn at(&self, client: &Client) -> TopicImport {
        client.import(&self.name, &self.identity)
    }

    pub(crate) async fn create(&mut self, client: &Client, dry_run: bool) -> Result<()> {
        self.starts = self.partitions.iter().map(|it| it.log.start).collect();
        self.at(client)
            .create(&self.starts, &self.settings, dry_run)
            .await
            .map_err(cannot("create", &self))?;
        self.state = if dry_run { State::New } else { State::Importing };
        Ok(())
    }

    pub(crate) async fn read_ends(&self, client: &Client) -> Result<()> {
        let ends = self.at(client).ends().await.map_err(cannot("find the ends of", self))?;
        self.partitions.iter().zip(ends).for_each(|(partition, end)| partition.copied.set(end));
        Ok(())
    }

    /// Takes the source's current leaders and offsets.
    pub(crate) fn update(&mut self, Original { identity, logs, .. }: Original) -> Result<()> {
        if self.state == State::Finished {
            return Ok(());
        } else if identity != self.identity {
            return Err(self.replaced(&self.identity, &identity));
        }
        self.check_count(self.partitions.len(), logs.len())?;
        self.partitions.iter_mut().zip(logs).for_each(|(partition, log)| partition.log = log);
        Ok(())
    }

    fn replaced(&self, old: &str, new: &str) -> Error {
        Error::Changed(format!("{self} was recreated, or is in another cluster: it was {old}, and is {new}"))
    }

    fn check_count(&self, ours: usize, theirs: usize) -> Result<()> {
        if ours == theirs {
            return Ok(());
        }
        Err(Error::Changed(format!("{self} has {theirs} partitions in Kafka, and {ours} here")))
    }

    /// Deletes the records that the source has deleted.
    pub(crate) async fn trim(&mut self, client: &Client, starts: &[u64]) -> Result<()> {
        if self.state == State::Importing && starts != self.starts {
            self.at(client).trim(starts).await.map_err(cannot("delete old records of", &self))?;
            self.starts = starts.to_vec();
        }
        Ok(())
    }

    pub(crate) fn report(&self) -> TopicReport {
        let remaining =
            sum(self.partitions.iter().map(|it| it.log.high_watermark.saturating_sub(it.copied.get())));
        let (state, remaining_offsets) = match self.state {
            State::New => ("new", remaining),
            State::Importing => ("importing", remaining),
            State::Finished => ("finished", 0),
        };
        TopicReport {
            name: self.name.to_string(),
            partitions: self.partitions.len(),
            state,
            remaining_offsets,
        }
    }
}

impl Partition {
    pub(crate) fn index(&self) -> u32 {
        self.log.index.cast_unsigned()
    }

    /// Fails if the source has appended anything since this process began, or still may commit something.
    pub(crate) fn check_idle(&self) -> Result<()> {
        let Self { log, goal, .. } = self;
        if log.last_stable != *goal || self.copied.get() > *goal {
            Err(Error::Active(format!("{log} is still written to in Kafka")))
        } else if log.high_watermark > *goal {
            Err(Error::Active(format!(
                "{log} has an open transaction or new records at offset {goal} in Kafka"
            )))
        } else {
            Ok(())
        }
    }
}

fn enables_compaction(name: &str, value: &str) -> bool {
    name == CLEANUP_POLICY && settings::items(value).any(|item| item == "compact")
}

/// Adds up counts that come from the source.
pub(crate) fn sum(counts: impl Iterator<Item = u64>) -> u64 {
    counts.fold(0, u64::saturating_add)
}
