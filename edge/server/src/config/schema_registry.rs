//! Settings of the schema registry, with which the HTTP API decodes records.

use std::path::Path;

use schema::{Registry, Settings, SettingsError};

use super::Values;

/// Returns `None` without a URL. Does not contact the registry, which may need this broker in order to start.
pub(super) fn registry(values: &mut Values) -> Option<Registry> {
    let text = |name: &'static str| values.text(name).filter(|text| !text.is_empty());
    let registry = Registry::new(Settings {
        url: text("SCHEMA_REGISTRY_URL")?,
        user: text("SCHEMA_REGISTRY_USER"),
        password: text("SCHEMA_REGISTRY_PASS"),
        ca_file: text("SCHEMA_REGISTRY_CACERTFILE").map(Path::new),
    });
    if let Err(error) = &registry {
        let name = match error {
            SettingsError::Url => "SCHEMA_REGISTRY_URL",
            SettingsError::Password => "SCHEMA_REGISTRY_PASS",
            SettingsError::CaFile(_) => "SCHEMA_REGISTRY_CACERTFILE",
        };
        values.refuse(name, &error.to_string());
    }
    registry.ok()
}
