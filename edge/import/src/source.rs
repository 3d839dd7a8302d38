//! The source cluster: its connections, topics and offsets.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::ops::RangeInclusive;
use std::rc::Rc;

use client::Tls;
use futures_util::future::try_join_all;
use kafka::ErrorCode;
use kafka::client::Request;
use kafka::messages::describe_configs_request::DescribeConfigsResource;
use kafka::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka::messages::{
    BrokerId, DescribeConfigsRequest, ListOffsetsRequest, MetadataRequest, MetadataResponse,
};
use tokio::time::Instant;
use types::collections::SharedSort;

use crate::connection::Connection;
use crate::fetch::FETCH_BYTES_MAX;
use crate::sasl::Sasl;
use crate::{Error, Properties, Result, Selection};

/// The replica id of a client.
pub(crate) const CONSUMER: BrokerId = BrokerId(-1);
pub(crate) const READ_COMMITTED: i8 = 1;
const READ_UNCOMMITTED: i8 = 0;
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;
const TOPIC_RESOURCE: i8 = 2;
/// The versions of Metadata that report what the user may do on the cluster.
const CLUSTER_OPERATIONS_VERSIONS: RangeInclusive<i16> = 8..=10;
const DESCRIBE_OPERATION: i32 = 1 << 8;
const OPERATIONS_OMITTED: i32 = i32::MIN;

/// A Kafka cluster.
pub struct Source {
    bootstrap: Vec<Rc<str>>,
    /// The addresses in the latest metadata. Empty until the cluster has answered once.
    pub(crate) brokers: Vec<Rc<str>>,
    pub(crate) cluster_id: String,
    /// While a partition of the offsets topic has no leader, no broker lists its groups.
    pub(crate) lacks_coordinator: bool,
    /// Shrinks while the target is overloaded. The target limits appends by their uncompressed size.
    pub(crate) fetch_bytes: i32,
    tls: Option<Tls>,
    sasl: Option<Sasl>,
    idle: RefCell<Vec<Connection>>,
}

/// A topic, as the source has it now.
pub(crate) struct Original {
    pub(crate) name: Rc<str>,
    /// The cluster id and the topic id, which is zero before Kafka 2.8.
    pub(crate) identity: String,
    pub(crate) logs: Vec<Log>,
    pub(crate) replication_factor: usize,
}

/// A partition, as the source has it now.
#[derive(Clone, Default)]
pub(crate) struct Log {
    pub(crate) topic: Rc<str>,
    pub(crate) index: i32,
    pub(crate) leader: Rc<str>,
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
            brokers: Vec::new(),
            cluster_id: String::new(),
            lacks_coordinator: false,
            fetch_bytes: FETCH_BYTES_MAX,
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
        let mut connection = Box::pin(self.connect(address)).await?;
        let response = connection.call(request).await;
        match response {
            Ok(_) => self.idle.borrow_mut().push(connection),
            Err(_) => self.idle.borrow_mut().retain(|it| it.address != address),
        }
        response
    }

    async fn connect(&self, address: &str) -> Result<Connection> {
        let now = Instant::now();
        self.idle.borrow_mut().retain(|it| it.expires_at > now);
        if let Some(idle) = self.idle.borrow_mut().extract_if(.., |it| it.address == address).next() {
            return Ok(idle);
        }
        let mut connection = Connection::open(address, self.tls.as_ref()).await?;
        if let Some(sasl) = &self.sasl {
            sasl.log_in(&mut connection).await?;
        }
        Ok(connection)
    }

    /// Asks for all topics, because a request that names one can create it.
    pub(crate) async fn metadata(&self) -> Result<MetadataResponse> {
        let request = |_| MetadataRequest::default().with_topics(None).with_allow_auto_topic_creation(false);
        let mut last = Error::Unavailable("Kafka lists no brokers".to_owned());
        for address in self.brokers.iter().chain(&self.bootstrap) {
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
        let mut connection = Box::pin(self.connect(&self.brokers[0])).await?;
        let response = connection.call_up_to(*CLUSTER_OPERATIONS_VERSIONS.end(), request).await?;
        self.idle.borrow_mut().push(connection);
        let operations = response.cluster_authorized_operations;
        Ok((operations != OPERATIONS_OMITTED).then_some(operations & DESCRIBE_OPERATION != 0))
    }

    /// Lists the selected topics with their leaders and offsets.
    pub(crate) async fn topics(&mut self, selection: &Selection) -> Result<Vec<Original>> {
        let MetadataResponse { brokers, cluster_id, topics, .. } = self.metadata().await?;
        let brokers: BTreeMap<i32, Rc<str>> =
            brokers.iter().map(|it| (it.node_id.0, format!("{}:{}", it.host, it.port).into())).collect();
        self.brokers = brokers.values().cloned().collect();
        self.cluster_id = cluster_id.unwrap_or_default().to_string();
        self.lacks_coordinator = false;
        let mut all = Vec::new();
        for mut topic in topics {
            let name: Rc<str> = topic.name.unwrap_or_default().as_str().into();
            self.lacks_coordinator |= &*name == "__consumer_offsets"
                && topic.partitions.iter().any(|it| !brokers.contains_key(&it.leader_id.0));
            if topic.is_internal || !selection.contains(&name) {
                continue;
            }
            check(topic.error_code, &format_args!("topic {name:?}"))?;
            topic.partitions.shared_sort_by_key(|it| it.partition_index);
            let logs = (0..).zip(&topic.partitions).map(|(index, it)| {
                let log = Log { topic: name.clone(), index, ..Log::default() };
                match brokers.get(&it.leader_id.0).filter(|_| it.partition_index == index) {
                    Some(leader) => Ok(Log { leader: leader.clone(), ..log }),
                    None => Err(Error::Unavailable(format!("{log} has no leader in Kafka"))),
                }
            });
            let identity = format!("{}/{}", self.cluster_id, topic.topic_id);
            // A partition that is being reassigned lists more.
            let replication_factor =
                topic.partitions.iter().map(|partition| partition.replica_nodes.len()).min().unwrap_or(0);
            all.push(Original { replication_factor, logs: logs.collect::<Result<_>>()?, name, identity });
        }
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        for log in all.iter_mut().flat_map(|it| &mut it.logs) {
            by_leader.entry(log.leader.clone()).or_default().push(log);
        }
        try_join_all(by_leader.values_mut().map(async |logs| {
            // In this order, the offsets ascend even while the source is written to.
            self.list_offsets(logs, (EARLIEST, READ_UNCOMMITTED), |it| &mut it.start).await?;
            self.list_offsets(logs, (LATEST, READ_COMMITTED), |it| &mut it.last_stable).await?;
            self.list_offsets(logs, (LATEST, READ_UNCOMMITTED), |it| &mut it.high_watermark).await
        }))
        .await?;
        Ok(all)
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
            check(code, log)?;
            *field(log) = offset
                .try_into()
                .map_err(|_| Error::Unavailable(format!("Kafka lists no offset for {log}")))?;
        }
        Ok(())
    }

    pub(crate) async fn configs(&self, topic: &str) -> Result<Vec<DescribeConfigsResourceResult>> {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(kafka::string(topic))
            .with_configuration_keys(None);
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let result = self.call(&self.brokers[0], |_| request).await?.results.pop();
        let (code, configs) = result.map_or((-1, Vec::new()), |it| (it.error_code, it.configs));
        check(code, &format_args!("the configs of topic {topic:?}")).map(|()| configs)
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
        // The next round finds out why an offset is out of range.
        ErrorCode::OffsetOutOfRange | ErrorCode::UnknownServerError => Error::Unavailable(text),
        _ if error.is_retriable() => Error::Unavailable(text),
        _ => Error::Source(text),
    })
}
