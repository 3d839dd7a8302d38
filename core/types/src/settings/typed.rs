//! Gives rows of the table a typed field in [`ClusterConfig`], so that no request looks up or parses a text.

use std::str::FromStr;
use std::time::Duration;

use super::{ClusterConfig, Defaults, is_true, items};
use crate::collections::SortedMap;

/// Declares [`ALL`](super::ALL) and [`ClusterConfig`]. A row that ends in `=> field: Type` has that field.
macro_rules! table {
    ($($row:expr $(=> $field:ident: $type:ty)?,)*) => {
        /// Every setting, sorted by name.
        pub static ALL: &[Definition] = &[$($row),*];

        /// The typed values in effect of the settings on which the nodes agree. `None` means off.
        ///
        /// Each field is declared and described by its row of [`ALL`]. What a topic or policy can override is in
        /// [`TopicConfig`](super::TopicConfig) too.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct ClusterConfig {
            $($(pub $field: $type,)?)*
        }

        // A node refreshes the fields only when a value changes on which the nodes agree.
        $($(const _: () = assert!($row.needs_agreement(), stringify!($field));)?)*

        impl ClusterConfig {
            /// Parses the values in effect.
            #[must_use]
            pub fn of(defaults: &super::Defaults) -> Self {
                Self {
                    $($($field: super::typed::Typed::parse(defaults.get($row.name).value),)?)*
                }
            }

            /// Replaces one value. A setting without a field changes nothing.
            pub fn set(&mut self, name: &str, text: &str) {
                $($(if name == $row.name {
                    self.$field = super::typed::Typed::parse(text);
                })?)*
            }
        }
    };
}

pub(super) use table;

impl ClusterConfig {
    /// The longest that a range waits for its previous owner's commit. It is at least the session timeout, because
    /// one of the two settings may change before the other.
    #[must_use]
    pub fn hand_over_limit(&self) -> Duration {
        self.group_hand_over_timeout.max(self.group_session_timeout)
    }
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self::of(&Defaults::default())
    }
}

/// The type of a field.
pub(super) trait Typed {
    /// Takes a value that was checked when it was set. It cannot fail, because the text may come from a peer.
    fn parse(text: &str) -> Self;
}

impl Typed for bool {
    fn parse(text: &str) -> Self {
        is_true(text)
    }
}

/// A period that is off never ends.
impl Typed for Duration {
    fn parse(text: &str) -> Self {
        natural(text).map_or(Self::MAX, Self::from_millis)
    }
}

/// A period in milliseconds.
impl Typed for u64 {
    fn parse(text: &str) -> Self {
        natural(text).unwrap_or(Self::MAX)
    }
}

/// A count of which there is at least one.
impl Typed for u32 {
    fn parse(text: &str) -> Self {
        natural(text).unwrap_or(1)
    }
}

/// A count of which there is at least one.
impl Typed for usize {
    fn parse(text: &str) -> Self {
        natural(text).unwrap_or(1)
    }
}

/// Whatever does not parse is off, which for a limit deletes nothing.
impl<T: FromStr> Typed for Option<T> {
    fn parse(text: &str) -> Self {
        if text.is_empty() { None } else { text.parse().ok() }
    }
}

impl Typed for SortedMap<Box<str>, Box<str>> {
    fn parse(text: &str) -> Self {
        let pairs = items(text).filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.trim().into(), value.trim().into())).collect()
    }
}

/// Kafka's integers are signed, so `-0` is a valid zero.
fn natural<T: TryFrom<i128>>(text: &str) -> Option<T> {
    text.parse::<i128>().ok()?.try_into().ok()
}
