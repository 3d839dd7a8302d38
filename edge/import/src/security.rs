//! Reads TLS and SASL settings from Kafka client properties, under Java's or librdkafka's names.

use std::collections::BTreeMap;
use std::path::PathBuf;

use client::{Tls, TlsFiles};

use crate::sasl::Sasl;

/// Client properties. Each is removed when it is used. Errors never quote a value, which may be a password.
#[derive(Default)]
pub struct Properties(BTreeMap<String, String>);

impl Properties {
    /// Adds the lines of a properties file.
    pub fn read(&mut self, text: &str) -> Result<(), String> {
        let mut lines = (1..).zip(text.lines().map(str::trim));
        while let Some((number, line)) = lines.find(|(_, it)| !it.is_empty() && !it.starts_with(['#', '!'])) {
            let mut line = line.to_owned();
            while let Some(head) = line.strip_suffix('\\') {
                line = format!("{head}{}", lines.next().unwrap_or_default().1);
            }
            // Java's files have escapes, and librdkafka's have none.
            if line.starts_with("sasl.jaas.config") {
                line = unescape(&line, None);
            }
            self.set(&line).map_err(|error| format!("line {number}: {error}"))?;
        }
        Ok(())
    }

    /// Adds or replaces one `key=value`.
    pub fn set(&mut self, property: &str) -> Result<(), &'static str> {
        let (key, value) = property.split_once(['=', ':']).ok_or("expected a property as KEY=VALUE")?;
        self.0.insert(key.trim().replace("sasl.mechanisms", "sasl.mechanism"), value.trim().to_owned());
        Ok(())
    }

    /// The keys that had no effect.
    pub fn unused(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    pub(crate) fn security(&mut self) -> Result<(Option<Tls>, Option<Sasl>), String> {
        match self.0.remove("security.protocol").map(|it| it.to_uppercase()).as_deref() {
            None | Some("PLAINTEXT") => Ok((None, None)),
            Some("SSL") => Ok((Some(self.tls()?), None)),
            Some("SASL_PLAINTEXT") => Ok((None, Some(self.sasl()?))),
            Some("SASL_SSL") => Ok((Some(self.tls()?), Some(self.sasl()?))),
            _ => Err("security.protocol must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL".to_owned()),
        }
    }

    fn tls(&mut self) -> Result<Tls, String> {
        self.0.retain(|key, value| !(key.ends_with("store.type") && value == "PEM"));
        let insecure = self.0.remove("enable.ssl.certificate.verification").is_some_and(|it| it == "false");
        let mut path = |key: &str| self.0.remove(key).map(PathBuf::from);
        let ca_file = path("ssl.ca.location").or_else(|| path("ssl.truststore.location"));
        let chain = path("ssl.certificate.location").or_else(|| path("ssl.keystore.location"));
        let identity = chain.map(|chain| (chain.clone(), path("ssl.key.location").unwrap_or(chain)));
        Tls::open(&TlsFiles { ca_file, identity, insecure })
            .map_err(|error| format!("{error} (certificates and keys must be unencrypted PEM files)"))
    }

    fn sasl(&mut self) -> Result<Sasl, String> {
        let jaas = self.0.remove("sasl.jaas.config").unwrap_or_default();
        let mechanism = self.0.remove("sasl.mechanism").unwrap_or_default().to_uppercase();
        let mut login = |name: &str| {
            let value = self.0.remove(&format!("sasl.{name}")).or_else(|| jaas_option(&jaas, name));
            value.ok_or_else(|| format!("{mechanism} needs sasl.{name} or sasl.jaas.config"))
        };
        match &*mechanism {
            "PLAIN" | "SCRAM-SHA-256" | "SCRAM-SHA-512" => {
                Ok(Sasl::Password { user: login("username")?, password: login("password")?, mechanism })
            }
            "OAUTHBEARER" => {
                let key = "sasl.oauthbearer.token.endpoint.url";
                let path = self.0.remove(key).and_then(|url| url.strip_prefix("file:").map(PathBuf::from));
                path.map(Sasl::TokenFile).ok_or_else(|| format!("OAUTHBEARER needs {key}=file:PATH"))
            }
            _ => Err("sasl.mechanism must be PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER".to_owned()),
        }
    }
}

fn jaas_option(config: &str, name: &str) -> Option<String> {
    let value = config
        .match_indices(name)
        .find_map(|(at, _)| config[at + name.len()..].trim_start().strip_prefix('=').map(str::trim_start))?;
    match value.chars().next()? {
        quote @ ('"' | '\'') => Some(unescape(&value[1..], Some(quote))),
        _ => value.split([' ', ';']).next().map(str::to_owned),
    }
}

/// Removes backslashes, and stops at an unescaped `end`.
fn unescape(text: &str, end: Option<char>) -> String {
    let mut chars = text.chars();
    let next = || match chars.next() {
        Some('\\') => chars.next(),
        other => other.filter(|_| other != end),
    };
    std::iter::from_fn(next).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_is_read_from_a_java_file() {
        let mut properties = Properties::default();
        let text = "# a comment\nsecurity.protocol = sasl_plaintext\nsasl.mechanism: PLAIN\nacks=all\n\
                    sasl.jaas.config=Module required \\\n  username='password' \\\n  password\\=\"a \\\\\"=;\";";
        assert_eq!(properties.read(text), Ok(()));
        let Ok((None, Some(Sasl::Password { user, password, .. }))) = properties.security() else {
            panic!("expected a password without TLS");
        };
        assert_eq!([user, password], ["password", "a \"=;"]);
        assert!(properties.unused().eq(["acks"]));
    }
}
