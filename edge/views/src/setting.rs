//! A node's effective settings.

use serde::Serialize;
use utoipa::ToSchema;

/// A setting with its value and the value's source.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Setting {
    /// The environment variable.
    #[schema(example = "MALACHI_SHUTDOWN_GRACE_MS")]
    pub name: String,
    /// Null if unset, and `***` for a secret.
    #[schema(required, example = "5000")]
    pub value: Option<String>,
    pub origin: SettingOrigin,
    #[schema(required)]
    pub default: Option<String>,
    /// The valid values, in words.
    pub accepts: String,
    pub secret: bool,
    /// Whether the default suits most deployments.
    pub advanced: bool,
    /// Its heading in the settings reference.
    pub section: String,
    pub description: String,
    pub effect: SettingEffect,
}

/// Where a setting's value came from. `cluster` means that a cluster-wide value overrides the node's own.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SettingOrigin {
    Default,
    File,
    Environment,
    Cluster,
}

/// Only an `active` setting changes the broker's behaviour.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SettingEffect {
    Active,
    Ignored,
}
