//! The schema registry of a profile, and the flags and variables that override it.

use std::path::PathBuf;

use schema::{Registry, Settings, SettingsError};
use serde::{Deserialize, Serialize};

use crate::failure;

/// How to reach a schema registry.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SchemaRegistry {
    url: String,
    user: Option<String>,
    pub(crate) password: Option<String>,
    ca: Option<PathBuf>,
}

impl SchemaRegistry {
    /// Reads the CA file, but does not connect.
    pub(crate) fn client(&self) -> anyhow::Result<Registry> {
        let settings = Settings {
            url: &self.url,
            user: self.user.as_deref(),
            password: self.password.as_deref(),
            ca_file: self.ca.as_deref(),
        };
        Registry::new(settings).map_err(|error| {
            let name = match error {
                SettingsError::Url => "address",
                SettingsError::Password => "password",
                SettingsError::CaFile(_) => "CA file",
            };
            failure::usage(format!("the schema registry's {name} {error}"))
        })
    }
}

/// The flags that name a schema registry.
#[derive(Debug, clap::Args)]
pub(crate) struct RegistryArgs {
    /// Schema registry for decoding records (default: MALACHI_SCHEMA_REGISTRY_URL, or the profile's)
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
    /// User at the schema registry, with the password in MALACHI_SCHEMA_REGISTRY_PASS
    #[arg(long, value_name = "USER")]
    schema_registry_user: Option<String>,
    /// PEM file of the CA certificates to trust for the schema registry (default: the system trust store)
    #[arg(long, value_name = "FILE")]
    schema_registry_ca: Option<PathBuf>,
}

impl RegistryArgs {
    pub(crate) fn is_given(&self) -> bool {
        self.schema_registry.is_some()
            || self.schema_registry_user.is_some()
            || self.schema_registry_ca.is_some()
    }

    /// Lays the flags over `saved`. Variables count too if `with_variables` is set. A saved password is never
    /// used for another URL or user.
    pub(crate) fn over(
        &self,
        saved: Option<SchemaRegistry>,
        with_variables: bool,
    ) -> anyhow::Result<Option<SchemaRegistry>> {
        let fallback = |name: &str| variable(name).filter(|_| with_variables);
        let mut registry = match (self.schema_registry.clone().or_else(|| fallback("URL")), saved) {
            (Some(url), Some(saved)) if url == saved.url => saved,
            (Some(url), _) => SchemaRegistry { url, ..SchemaRegistry::default() },
            (None, Some(saved)) => saved,
            (None, None) if self.is_given() => return Err(failure::usage("--schema-registry is missing")),
            (None, None) => return Ok(None),
        };
        let user = self.schema_registry_user.clone().or_else(|| fallback("USER"));
        if user.is_some() && user != registry.user {
            registry.user = user;
            registry.password = None;
        }
        let lacks_password = registry.user.is_some() && registry.password.is_none();
        if (with_variables || lacks_password || self.schema_registry_user.is_some())
            && let Some(password) = variable("PASS")
        {
            registry.password = Some(password);
        }
        if let Some(ca) =
            self.schema_registry_ca.clone().or_else(|| fallback("CACERTFILE").map(PathBuf::from))
        {
            // A profile must work from any directory.
            registry.ca = Some(std::path::absolute(ca)?);
        }
        Ok(Some(registry))
    }
}

/// The variables are those of the server.
fn variable(name: &str) -> Option<String> {
    std::env::var(format!("MALACHI_SCHEMA_REGISTRY_{name}")).ok().filter(|text| !text.is_empty())
}
