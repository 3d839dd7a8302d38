//! Client quotas, as Kafka defines them: what can be limited, for whom, and which entry applies to a client.

use std::borrow::Cow;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use crate::codec::Codec;
use crate::collections::SortedMap;
use crate::settings::{Changes, Settings};

/// The longest user name or client id that a quota can name.
pub const NAME_BYTES_MAX: usize = 1024;
/// All quotas of a cluster, encoded. A typical entry has 100 bytes.
const TABLE_BYTES_MAX: u64 = 2 * 1024 * 1024;
const VALUE_BYTES_MAX: usize = 64;

/// What a quota limits, per second and node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    ProducedBytes,
    ConsumedBytes,
    /// In percent of one thread.
    RequestTime,
    /// Partitions that are created or deleted.
    Mutations,
    /// The only kind that belongs to an address.
    Connections,
}

impl Kind {
    pub const ALL: [Self; 5] =
        [Self::ProducedBytes, Self::ConsumedBytes, Self::RequestTime, Self::Mutations, Self::Connections];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ProducedBytes => "producer_byte_rate",
            Self::ConsumedBytes => "consumer_byte_rate",
            Self::RequestTime => "request_percentage",
            Self::Mutations => "controller_mutation_rate",
            Self::Connections => "connection_creation_rate",
        }
    }

    /// The highest value, if it takes only whole numbers.
    fn integer_max(self) -> Option<f64> {
        match self {
            Self::ProducedBytes | Self::ConsumedBytes => Some(i64::MAX as f64),
            Self::Connections => Some(i32::MAX.into()),
            Self::RequestTime | Self::Mutations => None,
        }
    }

    fn check(self, text: &str) -> Result<(), Error> {
        let rate = text.parse::<f64>().ok().filter(|rate| rate.is_finite() && text.len() <= VALUE_BYTES_MAX);
        let rate = rate.filter(|rate| *rate > 0.0).ok_or(Error::NotPositive(self.name()))?;
        match self.integer_max() {
            Some(max) if rate > max => Err(Error::TooLarge(self.name())),
            Some(_) if rate < 1.0 || rate.fract() > 1e-6 => Err(Error::Fractional(self.name())),
            _ => Ok(()),
        }
    }
}

/// A user, a client id or an address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
#[repr(u8)]
pub enum Name {
    /// Each of those that have no quota of their own.
    Default = 0,
    Exact(Arc<str>) = 1,
}

impl Name {
    /// `None` is the default.
    #[must_use]
    pub fn new(text: Option<&str>) -> Self {
        text.map_or(Self::Default, |text| Self::Exact(text.into()))
    }

    #[must_use]
    pub fn text(&self) -> Option<&str> {
        match self {
            Self::Default => None,
            Self::Exact(text) => Some(text),
        }
    }
}

/// Whom a quota limits: a user, a client id, both, or else an address. Addresses sort first.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct Entity {
    pub user: Option<Name>,
    pub client_id: Option<Name>,
    pub ip: Option<Name>,
}

impl Entity {
    /// The names that it has, each with Kafka's word for its type.
    pub fn parts(&self) -> impl Iterator<Item = (&'static str, &Name)> {
        let all = [("user", &self.user), ("client-id", &self.client_id), ("ip", &self.ip)];
        all.into_iter().filter_map(|(entity_type, name)| Some((entity_type, name.as_ref()?)))
    }

    /// The field for one of those words.
    pub fn part_mut(&mut self, entity_type: &str) -> Option<&mut Option<Name>> {
        match entity_type {
            "user" => Some(&mut self.user),
            "client-id" => Some(&mut self.client_id),
            "ip" => Some(&mut self.ip),
            _ => None,
        }
    }

    /// The kind of this name, if the entity can have it.
    #[must_use]
    pub fn kind(&self, name: &str) -> Option<Kind> {
        let kind = Kind::ALL.into_iter().find(|kind| kind.name() == name)?;
        ((kind == Kind::Connections) == self.ip.is_some()).then_some(kind)
    }

    /// Checks the entity, and that it can have these values.
    pub fn check(&self, changes: &Changes) -> Result<(), Error> {
        for (entity_type, name) in self.parts() {
            match name.text() {
                Some("") => return Err(Error::EmptyName(entity_type)),
                Some(text) if text.len() > NAME_BYTES_MAX => return Err(Error::LongName(entity_type)),
                _ => {}
            }
        }
        match (&self.ip, self.parts().count()) {
            (_, 0) => return Err(Error::EmptyEntity),
            (Some(_), 2..) => return Err(Error::Combination),
            (Some(Name::Exact(text)), _) if self.address().is_none() => {
                return Err(Error::NoAddress(text.clone()));
            }
            _ => {}
        }
        for (name, value) in changes {
            let unknown = || Error::UnknownKey(name.chars().take(VALUE_BYTES_MAX).collect());
            let kind = self.kind(name).ok_or_else(unknown)?;
            if let Some(text) = value {
                kind.check(text)?;
            }
        }
        Ok(())
    }

    /// An IPv6 address may have brackets and a zone, which do not count.
    fn address(&self) -> Option<IpAddr> {
        let text = self.ip.as_ref()?.text()?;
        if !text.contains(':') {
            return text.parse().ok();
        }
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        let address: Ipv6Addr = bare.split('%').next()?.parse().ok()?;
        Some(address.to_canonical())
    }
}

impl fmt::Display for Entity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for (entity_type, name) in self.parts() {
            match name {
                Name::Default => write!(f, "{separator}default {entity_type}")?,
                Name::Exact(text) => write!(f, "{separator}{entity_type} {text:?}")?,
            }
            separator = ", ";
        }
        Ok(())
    }
}

/// Why a quota cannot be set. Kafka's clients match parts of these messages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("Invalid empty client quota entity: name a user, a client id or an IP address")]
    EmptyEntity,
    #[error("Empty {0} not supported")]
    EmptyName(&'static str),
    #[error("The {0} is longer than {NAME_BYTES_MAX} bytes")]
    LongName(&'static str),
    #[error("Invalid quota entity combination: an IP address cannot have a user or a client id")]
    Combination,
    #[error("{0} is not a valid IP address, and host names are not resolved")]
    NoAddress(Arc<str>),
    #[error("Invalid configuration key {0} for this type of entity")]
    UnknownKey(String),
    #[error("Quota {0} must be greater than 0, and a finite number")]
    NotPositive(&'static str),
    #[error("Proposed value for {0} is too large")]
    TooLarge(&'static str),
    #[error("{0} cannot be a fractional value")]
    Fractional(&'static str),
    #[error("The table of quotas is full")]
    Full,
}

/// Who sends a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct Client {
    pub user: Arc<str>,
    /// Empty if it has named none.
    pub id: Arc<str>,
}

/// The id that a client has sent, cut off where no quota could name it any more.
#[must_use]
pub fn client_id(sent: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&sent[..sent.len().min(NAME_BYTES_MAX + 1)])
}

/// A quota as it applies to one client.
#[derive(Clone, Debug, PartialEq)]
pub struct Limit {
    /// Positive.
    pub rate: f64,
    /// The clients that share the rate. It has only exact names.
    pub bucket: Entity,
}

/// All quotas of a cluster. Clones share their memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub struct Quotas {
    rows: Arc<SortedMap<Entity, Settings>>,
    /// The sum of their [`row_bytes`].
    bytes: u64,
}

impl Quotas {
    /// Sorted by entity. Each has at least one value.
    pub fn iter(&self) -> impl Iterator<Item = (&Entity, &Settings)> {
        self.rows.iter()
    }

    #[must_use]
    pub fn rate(&self, entity: &Entity, kind: Kind) -> Option<f64> {
        self.rows.get(entity)?.get(kind.name())?.parse().ok()
    }

    /// The most specific entry with a value of this kind decides. The user counts before the client id.
    #[must_use]
    pub fn limit(&self, client: &Client, kind: Kind) -> Option<Limit> {
        if self.rows.is_empty() {
            return None;
        }
        let exact = |text: &Arc<str>| Some(Name::Exact(text.clone()));
        let mut entity = Entity::default();
        for user in [exact(&client.user), Some(Name::Default), None] {
            entity.user = user;
            for client_id in [exact(&client.id), Some(Name::Default), None] {
                entity.client_id = client_id;
                if let Some(rate) = self.rate(&entity, kind) {
                    let user = entity.user.and(exact(&client.user));
                    let client_id = entity.client_id.and(exact(&client.id));
                    return Some(Limit { rate, bucket: Entity { user, client_id, ip: None } });
                }
            }
        }
        None
    }

    /// Visits all entries of addresses, because they are stored as they were spelled.
    #[must_use]
    pub fn connection_limit(&self, address: IpAddr) -> Option<Limit> {
        let address = address.to_canonical();
        let default = Entity { ip: Some(Name::Default), ..Entity::default() };
        let mut entities = self.rows.keys().take_while(|entity| entity.ip.is_some());
        let own = entities.find(|entity| entity.address() == Some(address));
        let rate = self.rate(own.unwrap_or(&default), Kind::Connections)?;
        Some(Limit { rate, bucket: Entity { ip: Some(Name::Exact(address.to_string().into())), ..default } })
    }

    /// What [`change`](Self::change) would leave the entity with.
    pub fn changed(&self, entity: &Entity, changes: Changes) -> Result<Settings, Error> {
        entity.check(&changes)?;
        let mut values = self.rows.get(entity).cloned().unwrap_or_default();
        let other_bytes = self.bytes - row_bytes(entity, &values);
        values.merge(changes);
        if other_bytes + row_bytes(entity, &values) > TABLE_BYTES_MAX { Err(Error::Full) } else { Ok(values) }
    }

    /// Makes all of the changes, or none.
    pub fn change(&mut self, entity: &Entity, changes: Changes) -> Result<(), Error> {
        let values = self.changed(entity, changes)?;
        let bytes = row_bytes(entity, &values);
        let rows = Arc::make_mut(&mut self.rows);
        let old = if bytes == 0 { rows.remove(entity) } else { rows.insert(entity.clone(), values) };
        self.bytes = self.bytes + bytes - row_bytes(entity, &old.unwrap_or_default());
        Ok(())
    }

    fn is_valid(&self) -> bool {
        let mut rebuilt = Self::default();
        for (entity, values) in self.iter() {
            let changes = values.iter().map(|(name, value)| (name.to_owned(), Some(value.to_owned())));
            if rebuilt.change(entity, changes.collect()).is_err() {
                return false;
            }
        }
        rebuilt == *self
    }
}

/// An entity without values has no row.
fn row_bytes(entity: &Entity, values: &Settings) -> u64 {
    if values.iter().next().is_none() { 0 } else { (entity.encoded_len() + values.encoded_len()) as u64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `-` leaves a part out, and `*` is the default.
    fn entity(parts: [&str; 3]) -> Entity {
        let [user, client_id, ip] =
            parts.map(|text| (text != "-").then(|| Name::new((text != "*").then_some(text))));
        Entity { user, client_id, ip }
    }

    fn set(kind: Kind, rate: Option<usize>) -> Changes {
        [(kind.name().to_owned(), rate.map(|rate| rate.to_string()))].into()
    }

    #[test]
    fn each_more_specific_entry_takes_over_with_its_own_bucket() {
        let client = Client { user: "u".into(), id: "c".into() };
        let mut quotas = Quotas::default();
        quotas.change(&entity(["u", "c", "-"]), set(Kind::ConsumedBytes, Some(99))).unwrap();
        assert_eq!(quotas.limit(&client, Kind::ProducedBytes), None);
        let levels = [
            ["-", "*", "-", "c"],
            ["-", "c", "-", "c"],
            ["*", "-", "u", "-"],
            ["*", "*", "u", "c"],
            ["*", "c", "u", "c"],
            ["u", "-", "u", "-"],
            ["u", "*", "u", "c"],
            ["u", "c", "u", "c"],
        ];
        for (rate, [user, id, bucket_user, bucket_id]) in (1_usize..).zip(levels) {
            quotas.change(&entity([user, id, "-"]), set(Kind::ProducedBytes, Some(rate))).unwrap();
            let expected = Limit { rate: rate as f64, bucket: entity([bucket_user, bucket_id, "-"]) };
            assert_eq!(quotas.limit(&client, Kind::ProducedBytes), Some(expected));
        }
        assert_eq!(Quotas::from_bytes(quotas.to_bytes()), Ok(quotas));
    }

    #[test]
    fn address_matches_however_it_is_spelled() {
        let mut quotas = Quotas::default();
        for (rate, ip) in (1_usize..).zip(["0:0:0:0:0:0:0:1", "192.0.2.1", "*", "[fe80::1%2]"]) {
            quotas.change(&entity(["-", "-", ip]), set(Kind::Connections, Some(rate))).unwrap();
        }
        let rate = |ip: &str| quotas.connection_limit(ip.parse().unwrap()).unwrap().rate;
        assert_eq!(["::1", "::ffff:192.0.2.1", "192.0.2.2", "fe80::1"].map(rate), [1.0, 2.0, 3.0, 4.0]);
        for text in ["[192.0.2.1]", "[::1", "192.0.2.1%2", "192.0.2"] {
            assert_eq!(entity(["-", "-", text]).address(), None, "{text}");
        }
    }

    #[test]
    fn full_table_refuses_new_entries_until_one_is_removed() {
        let mut quotas = Quotas::default();
        let mut change = |number: usize, rate| {
            quotas.change(&entity(["-", &format!("{number:01000}"), "-"]), set(Kind::Mutations, rate))
        };
        let refused = (0..3000).find(|number| change(*number, Some(1)) == Err(Error::Full)).unwrap();
        change(0, Some(2)).unwrap();
        change(0, None).unwrap();
        change(refused, Some(1)).unwrap();
    }
}
