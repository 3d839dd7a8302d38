//! The topics of a stream consumer, and the task that looks for new ones.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::mpsc;
use types::TopicName;

use super::Shared;
use crate::consumer::Outage;
use crate::tcp::clock::Clock;
use crate::{Client, Error, Options, Reason, TopicState};

/// Each topic takes a connection and a read-ahead window.
const TOPICS_MAX: usize = 256;

/// The topics to read now, and how to reach their cluster.
pub(super) type Listing = (BTreeSet<String>, Arc<Options>);

/// Names, and patterns as in ACLs: a prefix followed by `*`.
#[derive(Clone, Debug, Default)]
pub(super) struct Topics {
    names: BTreeSet<String>,
    prefixes: BTreeSet<String>,
}

impl Topics {
    pub(super) fn parse(list: &str) -> Result<Self, Error> {
        let mut topics = Self::default();
        for item in list.split(',') {
            let (set, text) = match item.strip_suffix('*') {
                Some(prefix) => (&mut topics.prefixes, prefix),
                None => (&mut topics.names, item),
            };
            if text.contains('*') {
                return Err(Error::InvalidUsage("a topic pattern is a prefix followed by one `*`"));
            }
            TopicName::new(item.replace('*', "x").as_bytes())
                .map_err(|_| Error::Refused(Reason::InvalidTopicName))?;
            set.insert(text.to_owned());
        }
        Ok(topics)
    }

    pub(super) fn has_patterns(&self) -> bool {
        !self.prefixes.is_empty()
    }

    pub(super) fn is_single(&self) -> bool {
        self.names.len() == 1 && !self.has_patterns()
    }

    /// Whether only a pattern asks for the topic, so that it may come and go.
    pub(super) fn is_optional(&self, topic: &str) -> bool {
        // The task that lists topics goes by the patterns themselves.
        !topic.contains('*')
            && !self.names.contains(topic)
            && self.prefixes.iter().any(|prefix| topic.starts_with(prefix.as_str()))
    }

    /// The names, and the existing topics that match a pattern.
    pub(super) async fn resolve(&self, client: &Client) -> Result<BTreeSet<String>, Error> {
        let mut all = self.names.clone();
        for prefix in &self.prefixes {
            let listed = client.topics(prefix).await?;
            let live = listed.iter().filter(|topic| topic.state != TopicState::Deleting);
            all.extend(live.map(|topic| String::from_utf8_lossy(&topic.name).into_owned()));
        }
        if all.len() > TOPICS_MAX {
            return Err(Error::InvalidUsage("a consumer reads at most 256 topics"));
        }
        Ok(all)
    }

    /// Lists the topics periodically. It has its own connection, because a slow listing delays later requests.
    pub(super) async fn watch(
        self,
        options: Arc<Options>,
        mut outage: Outage,
        listings: mpsc::Sender<Listing>,
        shared: Arc<Shared>,
    ) -> Result<(), Error> {
        let clock = Clock::start();
        let mut client = None;
        let mut delay = options.discovery_interval;
        while let Ok(permit) = listings.reserve().await {
            tokio::time::sleep(delay).await;
            delay = match self.list(&mut client, &options).await {
                Ok(listing) => {
                    outage.end(&mut shared.inbox());
                    permit.send(listing);
                    options.discovery_interval
                }
                Err(error) => outage.on_failure(error, &mut shared.inbox(), clock.now())?,
            };
        }
        Ok(())
    }

    async fn list(&self, client: &mut Option<Client>, options: &Arc<Options>) -> Result<Listing, Error> {
        let client = match client {
            Some(client) => client,
            None => client.insert(Client::open(Arc::clone(options)).await?.without_retries()),
        };
        Ok((self.resolve(client).await?, client.connection().options()))
    }
}
