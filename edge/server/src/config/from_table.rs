//! The variables that rows of [`types::settings::ALL`] declare: how they are listed, and what they set.

use types::collections::SortedMap;
use types::selector::{self, Selector};
use types::settings::{self, Definition, Kind, Place, Settings, Syntax, Variable};

use super::setting::{Effect, Setting, Value, ValueType};
use super::{Environment, Values};

/// The cluster metadata limits the size of a node's cluster-wide settings.
const NODE_DOMAINS_BYTES_MAX: usize = 64 * 1024;

/// Appends the variables that are listed at `place`, and those that follow them.
pub(super) fn list_at(place: Place, list: &mut Vec<Setting>) {
    for row in settings::ALL {
        if let Some(variable) = row.any_variable().filter(|variable| variable.place == place) {
            list.push(setting(row, variable));
            list_at(Place::After(variable.name), list);
        }
    }
}

fn setting(row: &Definition, variable: Variable) -> Setting {
    let default = variable.spell(row.default);
    let has_default =
        !default.is_empty() && !variable.is_on_outside_production && !variable.is_on_in_production;
    Setting {
        name: variable.name,
        alias: variable.alias,
        value_type: value_type(row, variable.syntax),
        default: has_default.then_some(default),
        doc: variable.help,
        secret: false,
        advanced: !variable.is_basic,
        effect: Effect::Active,
        needs: variable.needs,
    }
}

fn value_type(row: &Definition, syntax: Syntax) -> ValueType {
    match (syntax, row.kind) {
        (Syntax::Integer(min, max), _) | (Syntax::OfKind, Kind::Limit(min, max)) => {
            ValueType::Integer(min, max)
        }
        (Syntax::Millis(min, max), _) | (Syntax::OfKind, Kind::Millis(min, max)) => {
            ValueType::Millis(min, max)
        }
        (Syntax::Bytes(min, max), _) => ValueType::Bytes(min, max),
        (Syntax::Words(words), _) => ValueType::Choice(words),
        (Syntax::OfKind, Kind::Boolean) => ValueType::Bool,
        (Syntax::OfKind, Kind::Int(min @ 0.., max)) => {
            ValueType::Integer(min.unsigned_abs().into(), max.unsigned_abs().into())
        }
        (Syntax::OfKind, Kind::Choice(choices)) => ValueType::Choice(choices),
        (Syntax::OfKind, Kind::Attribute | Kind::Selector) => ValueType::Text,
        (Syntax::OfKind, Kind::Pairs) => ValueType::Pairs,
        (Syntax::OfKind, _) => unreachable!("the row of {} must say what its variable takes", row.name),
    }
}

/// Gives their defaults to the switches that production turns on.
pub(super) fn default_switches(values: &mut Values, environment: Environment) {
    for variable in settings::ALL.iter().filter_map(Definition::any_variable) {
        if variable.is_on_in_production {
            values.default_to(variable.name, Value::Flag(environment == Environment::Production));
        }
    }
}

/// Refuses the placement settings that their value types cannot check.
pub(super) fn check_placement(values: &mut Values) {
    for name in ["VNODE_REQUIRE", "VNODE_PREFER"] {
        if let Some(Err(error)) = values.text(name).map(str::parse::<Selector>) {
            values.refuse(name, &format!("is not a selector: {error}"));
        }
    }
    if let Some(Err(error)) = values.text("SPREAD_BY").map(selector::check_key) {
        values.refuse("SPREAD_BY", &format!("is invalid: {error}"));
    }
    if values.list("NODE_DOMAINS").join(",").len() > NODE_DOMAINS_BYTES_MAX {
        values.refuse("NODE_DOMAINS", "is longer than 64 KiB; use MALACHI_NODE_ATTRIBUTES instead");
    }
}

/// The settings of the table that the node is started with.
pub(super) fn started_with(values: &Values, environment: Environment) -> Settings {
    // The node only reports the connection limit. Kafka's value for no limit is the largest integer.
    let limit = i32::try_from(values.number("MAX_CONN_PER_IP")).ok();
    let limit = limit.filter(|_| values.flag("CONNECTION_LIMIT_ENABLED")).unwrap_or(i32::MAX);
    let mut started = values.broker_config.clone().with(settings::CONNECTIONS_PER_ADDRESS, limit);
    for row in settings::ALL {
        let Some(variable) = row.variable else { continue };
        // Even at their defaults, these keep the vnodes from growing to five members, and let lagging groups expire.
        let differs_if_set =
            matches!(row.name, settings::VNODE_REPLICAS | settings::KAFKA_GROUP_RETENTION_MS);
        if differs_if_set && !values.is_set(variable.name) {
            continue;
        }
        if let Some(text) = canonical_text(values, row.kind, variable) {
            started = started.with(row.name, text);
        } else if variable.is_on_outside_production && environment != Environment::Production {
            started = started.with(row.name, true);
        }
    }
    started
}

/// Nodes compare their values as text, also across releases, so each value has one spelling. `None` means unset.
fn canonical_text(values: &Values, kind: Kind, variable: Variable) -> Option<String> {
    let text = values.get(variable.name).value.to_text()?;
    match (variable.syntax, kind) {
        (Syntax::Words([on, _]), _) => Some((text == *on).to_string()),
        (_, Kind::Selector) => Some(text.parse::<Selector>().ok()?.to_string()),
        (_, Kind::Pairs) => {
            let sorted: SortedMap<String, String> = values.pairs(variable.name).into_iter().collect();
            Some(Vec::from_iter(sorted.iter().map(|(name, value)| format!("{name}={value}"))).join(","))
        }
        _ => Some(text),
    }
}
