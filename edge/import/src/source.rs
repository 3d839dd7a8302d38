//! The source cluster: its connections, topics and offsets.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use client::Tls;
use futures_util::future::join_all;
use kafka::ErrorCode;
use kafka::client::Request;
use kafka::messages::describe_configs_request::DescribeConfigsResource;
use kafka::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka::messages::metadata_response::MetadataResponseTopic;
use kafka::messages::{
    BrokerId, DescribeConfigsRequest, ListOffsetsRequest, MetadataRequest, MetadataResponse,
};
use tokio::time::Instant;
use types::collections::SharedSort;

use crate::connection::Connection;
use crate::moment::Moment;
use crate::sasl::Sasl;
use crate::{Error, Properties, Result};

/// The replica id of a client.
pub(crate) const CONSUMER: BrokerId = BrokerId(-1);
pub(crate) const READ_COMMITTED: i8 = 1;
pub(crate) const READ_UNCOMMITTED: i8 = 0;
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;
const TOPIC_RESOURCE: i8 = 2;
const GROUP_RESOURCE: i8 = 32;
/// The versions of Metadata that report what the user may do on the cluster.
const CLUSTER_OPERATIONS_VERSIONS: RangeInclusive<i16> = 8..=10;
const DESCRIBE_OPERATION: i32 = 1 << 8;
const OPERATIONS_OMITTED: i32 = i32::MIN;
/// After a pause of this length, a new connection may reach a broker that has restarted unnoticed.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// How long a broker may be silent.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The same at first, if a follower has other brokers to go on with.
const SILENCE_MIN: Duration = Duration::from_secs(4);
/// For how long a timeout extends the next ones.
const SILENCE_MEMORY: Duration = Duration::from_secs(600);

/// A Kafka cluster.
pub struct Source {
    bootstrap: Vec<Rc<str>>,
    /// The addresses in the latest metadata. Empty until the cluster has answered once.
    brokers: RefCell<Vec<Rc<str>>>,
    cluster_id: RefCell<String>,
    /// While a partition of the offsets topic has no leader, no broker lists its groups.
    pub(crate) lacks_coordinator: Cell<bool>,
    /// How many partitions the latest metadata had, including those that are not selected.
    pub(crate) partition_count: Cell<usize>,
    /// Whether [`Self::reconnect`] runs in the background, so that no listing has to wait for a broker that is down.
    pub(crate) is_followed: bool,
    /// The addresses whose last call failed.
    down: RefCell<BTreeSet<String>>,
    /// How often each address may have restarted, and lost records.
    interruptions: RefCell<BTreeMap<String, u64>>,
    /// When a call to each address last timed out, and after what silence.
    silences: RefCell<BTreeMap<String, (Instant, Duration)>>,
    answered_at: Cell<Moment>,
    tls: Option<Tls>,
    sasl: Option<Sasl>,
    idle: RefCell<Vec<Connection>>,
}

/// A topic, as the source has it now.
#[derive(Default)]
pub(crate) struct Original {
    pub(crate) name: Rc<str>,
    /// The cluster id and the topic id, which is zero before Kafka 2.8.
    pub(crate) identity: String,
    pub(crate) logs: Vec<Log>,
    pub(crate) replication_factor: usize,
    /// Why the topic has no `logs`.
    pub(crate) error: Option<Error>,
}

impl Original {
    /// Fails unless the offsets of all partitions are known.
    pub(crate) fn check_available(&self) -> Result<()> {
        let error = self.error.as_ref().or_else(|| self.logs.iter().find_map(|log| log.error.as_ref()));
        error.cloned().map_or(Ok(()), Err)
    }
}

/// A partition, as the source has it now.
#[derive(Clone, Default)]
pub(crate) struct Log {
    pub(crate) topic: Rc<str>,
    pub(crate) index: i32,
    pub(crate) leader: Rc<str>,
    pub(crate) leader_epoch: i32,
    /// How often the leader was interrupted before this listing.
    pub(crate) interruptions: u64,
    /// Why the offsets are not known.
    pub(crate) error: Option<Error>,
    pub(crate) start: u64,
    pub(crate) last_stable: u64,
    pub(crate) high_watermark: u64,
}

impl Display for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "partition {} of topic {:?}", self.index, self.topic)
    }
}

impl Source {
    /// Does not connect yet. Fails if the properties are invalid.
    pub fn new(bootstrap: &[String], properties: &mut Properties) -> std::result::Result<Self, String> {
        let (tls, sasl) = properties.security()?;
        let bootstrap = bootstrap.iter().map(|it| it.as_str().into()).collect();
        let idle = RefCell::default();
        Ok(Self {
            bootstrap,
            brokers: RefCell::default(),
            cluster_id: RefCell::default(),
            lacks_coordinator: Cell::new(false),
            partition_count: Cell::new(0),
            is_followed: false,
            down: RefCell::default(),
            interruptions: RefCell::default(),
            silences: RefCell::default(),
            answered_at: Cell::new(Moment::now()),
            tls,
            sasl,
            idle,
        })
    }

    /// Concurrent calls use separate connections. A call may be cancelled.
    pub(crate) async fn call<R: Request>(
        &self,
        address: &str,
        request: impl FnOnce(i16) -> R,
    ) -> Result<R::Response> {
        self.call_up_to(address, i16::MAX, request).await
    }

    async fn call_up_to<R: Request>(
        &self,
        address: &str,
        version_max: i16,
        request: impl FnOnce(i16) -> R,
    ) -> Result<R::Response> {
        let began = Instant::now();
        let silence_max = self.silence_max(address);
        let on_error = |error: &Error| self.on_error(address, error, began, silence_max);
        let mut connection = Box::pin(self.connect(address)).await.inspect_err(on_error)?;
        let response = connection.call_up_to(version_max, request).await.inspect_err(on_error)?;
        self.on_answer(connection);
        Ok(response)
    }

    /// A silent broker holds up a round, so a follower soon counts it as down. Each timeout doubles the next one, because
    /// the broker may only be slow.
    fn silence_max(&self, address: &str) -> Duration {
        if !self.is_followed || self.brokers.borrow().len() < 2 {
            return SILENCE_MAX;
        }
        let mut silences = self.silences.borrow_mut();
        silences.retain(|_, (at, _)| at.elapsed() < SILENCE_MEMORY);
        silences.get(address).map_or(SILENCE_MIN, |(_, silence)| SILENCE_MAX.min(*silence * 2))
    }

    fn on_answer(&self, connection: Connection) {
        self.answered_at.set(Moment::now());
        self.down.borrow_mut().remove(&connection.address);
        self.idle.borrow_mut().push(connection);
    }

    fn on_error(&self, address: &str, error: &Error, began: Instant, silence_max: Duration) {
        if began.elapsed() >= silence_max {
            self.silences.borrow_mut().insert(address.to_owned(), (Instant::now(), silence_max));
        }
        if error.is_temporary() {
            self.idle.borrow_mut().retain(|idle| idle.address != address);
            self.down.borrow_mut().insert(address.to_owned());
            self.interrupt(address);
        }
    }

    fn is_down(&self, address: &str) -> bool {
        self.is_followed && self.down.borrow().contains(address)
    }

    /// Tries each broker that is down once. Returns the errors.
    pub(crate) async fn reconnect(&self) -> Vec<Error> {
        let brokers = self.brokers();
        self.down.borrow_mut().retain(|address| brokers.iter().any(|broker| **broker == **address));
        let down = Vec::from_iter(brokers.iter().filter(|broker| self.is_down(broker)));
        let mut errors = Vec::new();
        for result in join_all(down.into_iter().map(|broker| self.connect(broker))).await {
            match result {
                Ok(connection) => self.on_answer(connection),
                Err(error) => errors.push(error),
            }
        }
        errors
    }

    /// Has the last records of this leader's partitions compared again.
    fn interrupt(&self, address: &str) {
        *self.interruptions.borrow_mut().entry(address.to_owned()).or_default() += 1;
    }

    fn interruptions_of(&self, address: &str) -> u64 {
        self.interruptions.borrow().get(address).copied().unwrap_or(0)
    }

    pub(crate) fn check_uninterrupted(&self, log: &Log) -> Result<()> {
        let address = &log.leader;
        if self.interruptions_of(address) != log.interruptions {
            return Err(Error::Unavailable(format!("a connection to Kafka at {address} was interrupted")));
        }
        Ok(())
    }

    pub(crate) fn brokers(&self) -> Vec<Rc<str>> {
        self.brokers.borrow().clone()
    }

    pub(crate) fn any_broker(&self) -> Result<Rc<str>> {
        let broker = self.brokers().into_iter().find(|broker| !self.is_down(broker));
        broker.ok_or_else(|| Error::Unavailable("no broker of Kafka answers".to_owned()))
    }

    /// Whether this is the [`Original::identity`] of one of the cluster's topics, now or earlier.
    pub(crate) fn has_issued(&self, identity: &str) -> bool {
        identity.starts_with(&self.identity_prefix())
    }

    pub(crate) fn identity_prefix(&self) -> String {
        format!("{}/", self.cluster_id.borrow())
    }

    async fn connect(&self, address: &str) -> Result<Connection> {
        let now = Instant::now();
        self.idle.borrow_mut().retain(|it| it.expires_at > now);
        let silence_max = self.silence_max(address);
        if let Some(mut idle) = self.idle.borrow_mut().extract_if(.., |it| it.address == address).next() {
            idle.silence_max = silence_max;
            return Ok(idle);
        }
        if self.is_followed && self.answered_at.get().age() > PAUSE_MAX {
            for broker in self.brokers() {
                self.interrupt(&broker);
            }
        }
        let mut connection = Connection::open(address, self.tls.as_ref(), silence_max).await?;
        if let Some(sasl) = &self.sasl {
            sasl.log_in(&mut connection).await?;
        }
        Ok(connection)
    }

    /// Asks for all topics, because a request that names one can create it.
    pub(crate) async fn metadata(&self) -> Result<MetadataResponse> {
        let request = |_| MetadataRequest::default().with_topics(None).with_allow_auto_topic_creation(false);
        let mut last = Error::Unavailable("Kafka lists no brokers".to_owned());
        let mut addresses = self.brokers();
        for address in &self.bootstrap {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses.shared_sort_by_key(|address| self.is_down(address));
        for address in &addresses {
            match self.call(address, request).await {
                Ok(response) if response.brokers.is_empty() => {}
                Err(error) if error.is_temporary() => last = error,
                result => return result,
            }
        }
        Err(last)
    }

    /// `None` if the source does not say, as before Kafka 2.3.
    pub(crate) async fn may_describe_cluster(&self) -> Result<Option<bool>> {
        let request = |version: i16| {
            MetadataRequest::default()
                .with_topics(Some(Vec::new()))
                .with_include_cluster_authorized_operations(CLUSTER_OPERATIONS_VERSIONS.contains(&version))
        };
        let broker = self.any_broker()?;
        let response = self.call_up_to(&broker, *CLUSTER_OPERATIONS_VERSIONS.end(), request).await?;
        let operations = response.cluster_authorized_operations;
        Ok((operations != OPERATIONS_OMITTED).then_some(operations & DESCRIBE_OPERATION != 0))
    }

    /// Lists the selected topics with their leaders and offsets.
    pub(crate) async fn topics(&self, is_selected: &dyn Fn(&str) -> bool) -> Result<Vec<Original>> {
        let MetadataResponse { brokers, cluster_id, topics, .. } = self.metadata().await?;
        let brokers: BTreeMap<i32, Rc<str>> =
            brokers.iter().map(|it| (it.node_id.0, format!("{}:{}", it.host, it.port).into())).collect();
        *self.brokers.borrow_mut() = brokers.values().cloned().collect();
        *self.cluster_id.borrow_mut() = cluster_id.unwrap_or_default().to_string();
        self.lacks_coordinator.set(false);
        self.partition_count.set(topics.iter().map(|topic| topic.partitions.len()).sum());
        let mut all = Vec::new();
        for mut topic in topics {
            let name: Rc<str> = topic.name.take().unwrap_or_default().as_str().into();
            if &*name == "__consumer_offsets" {
                self.lacks_coordinator
                    .set(topic.partitions.iter().any(|it| !brokers.contains_key(&it.leader_id.0)));
            }
            if !topic.is_internal && is_selected(&name) {
                all.push(self.original(name, topic, &brokers));
            }
        }
        let mut by_leader = BTreeMap::<Rc<str>, Vec<&mut Log>>::new();
        for log in all.iter_mut().flat_map(|it| &mut it.logs).filter(|log| log.error.is_none()) {
            by_leader.entry(log.leader.clone()).or_default().push(log);
        }
        join_all(by_leader.into_values().map(|mut logs| async move {
            if let Err(error) = self.list_bounds(&mut logs).await {
                for log in &mut logs {
                    log.error = Some(error.clone());
                }
            }
        }))
        .await;
        Ok(all)
    }

    /// The topic without its offsets.
    fn original(
        &self,
        name: Rc<str>,
        mut topic: MetadataResponseTopic,
        brokers: &BTreeMap<i32, Rc<str>>,
    ) -> Original {
        let subject = format!("topic {name:?}");
        if let Err(error) = check(topic.error_code, &subject) {
            return Original { name, error: Some(error), ..Original::default() };
        }
        topic.partitions.shared_sort_by_key(|partition| partition.partition_index);
        let mut logs = Vec::new();
        for (index, partition) in (0..).zip(&topic.partitions) {
            let mut log =
                Log { topic: name.clone(), index, leader_epoch: partition.leader_epoch, ..Log::default() };
            match brokers.get(&partition.leader_id.0).filter(|_| partition.partition_index == index) {
                Some(leader) => log.leader = leader.clone(),
                None => log.error = Some(Error::Unavailable(format!("{log} has no leader in Kafka"))),
            }
            log.interruptions = self.interruptions_of(&log.leader);
            logs.push(log);
        }
        let identity = format!("{}{}", self.identity_prefix(), topic.topic_id);
        // A partition that is being reassigned lists more.
        let replication_factor =
            topic.partitions.iter().map(|partition| partition.replica_nodes.len()).min().unwrap_or(0);
        Original { name, identity, logs, replication_factor, error: None }
    }

    /// The partition with the offsets that it has now.
    pub(crate) async fn list_again(&self, log: &Log) -> Result<Log> {
        let mut log = log.clone();
        self.list_bounds(&mut [&mut log]).await?;
        log.error.take().map_or(Ok(log), Err)
    }

    /// Fills in the offsets of partitions that have the same leader.
    async fn list_bounds(&self, logs: &mut [&mut Log]) -> Result<()> {
        if self.is_down(&logs[0].leader) {
            return Err(Error::Unavailable(format!("Kafka at {} does not answer", logs[0].leader)));
        }
        // In this order, the offsets ascend even while the source is written to.
        self.list_offsets(logs, (EARLIEST, READ_UNCOMMITTED), |it| &mut it.start).await?;
        self.list_offsets(logs, (LATEST, READ_COMMITTED), |it| &mut it.last_stable).await?;
        self.list_offsets(logs, (LATEST, READ_UNCOMMITTED), |it| &mut it.high_watermark).await
    }

    /// Fills in one field of partitions that have the same leader.
    async fn list_offsets(
        &self,
        logs: &mut [&mut Log],
        (time, isolation): (i64, i8),
        field: fn(&mut Log) -> &mut u64,
    ) -> Result<()> {
        let mut request =
            ListOffsetsRequest::default().with_replica_id(CONSUMER).with_isolation_level(isolation);
        for logs in logs.chunk_by(|a, b| a.topic == b.topic) {
            let partition =
                |index| ListOffsetsPartition::default().with_partition_index(index).with_timestamp(time);
            let topic = ListOffsetsTopic::default().with_name(kafka::string(&*logs[0].topic).into());
            request.topics.push(topic.with_partitions(logs.iter().map(|it| partition(it.index)).collect()));
        }
        let response = self.call(&logs[0].leader, |_| request).await?;
        let mut found = BTreeMap::new();
        for topic in &response.topics {
            found.extend(topic.partitions.iter().map(|it| ((topic.name.as_str(), it.partition_index), it)));
        }
        for log in logs {
            let (code, offset) =
                found.get(&(&*log.topic, log.index)).map_or((0, -1), |it| (it.error_code, it.offset));
            match (check(code, log), u64::try_from(offset)) {
                (Ok(()), Ok(offset)) => *field(log) = offset,
                (Ok(()), Err(_)) => {
                    log.error = Some(Error::Unavailable(format!("Kafka lists no offset for {log}")))
                }
                (Err(error), _) => log.error = Some(error),
            }
        }
        Ok(())
    }

    pub(crate) async fn configs(&self, topic: &str) -> Result<Vec<DescribeConfigsResourceResult>> {
        self.configs_of(TOPIC_RESOURCE, topic, format!("the configs of topic {topic:?}")).await
    }

    pub(crate) async fn group_configs(&self, group: &str) -> Result<Vec<DescribeConfigsResourceResult>> {
        self.configs_of(GROUP_RESOURCE, group, format!("the configs of group {group:?}")).await
    }

    async fn configs_of(
        &self,
        resource_type: i8,
        name: &str,
        subject: String,
    ) -> Result<Vec<DescribeConfigsResourceResult>> {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(resource_type)
            .with_resource_name(kafka::string(name))
            .with_configuration_keys(None);
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let result = self.call(&self.any_broker()?, |_| request).await?.results.pop();
        let (code, configs) = result.map_or((-1, Vec::new()), |it| (it.error_code, it.configs));
        check(code, &subject).map(|()| configs)
    }
}

/// Converts the error code in a response about `subject`.
pub(crate) fn check(code: i16, subject: &dyn Display) -> Result<()> {
    let Some(error) = ErrorCode::try_from_code(code) else { return Ok(()) };
    let text = format!("Kafka answered {error:?} for {subject}");
    Err(match error {
        ErrorCode::UnstableOffsetCommit => {
            Error::Active(format!("{subject} has an open transaction in Kafka"))
        }
        ErrorCode::SecurityDisabled => Error::NoAuthorizer,
        // The next round finds out why an offset is out of range.
        ErrorCode::OffsetOutOfRange | ErrorCode::UnknownServerError => Error::Unavailable(text),
        _ if error.is_retriable() => Error::Unavailable(text),
        _ => Error::Source(text),
    })
}
