//! Settings of mutual TLS between nodes, from three variables or from an options file.

use std::path::{Path, PathBuf};

use types::collections::SortedMap;

use super::{Environment, Values, cluster, tls};
use crate::peer::Tls;
use crate::tls::{Settings, Version, files};

const FILES: [&str; 3] = ["PEER_TLS_CERTFILE", "PEER_TLS_KEYFILE", "PEER_TLS_CACERTFILE"];
const OPTIONS_FILE: &str = "PEER_TLS_OPTIONS_FILE";

/// Whether the operator asked for peer TLS, by its switch or by naming a file.
pub(super) fn is_requested(values: &Values) -> bool {
    values.optional_flag("PEER_TLS").unwrap_or(first_file_setting(values).is_some())
}

/// Loads the peer certificate, which must cover the advertised `address` (`host:port`).
pub(super) fn load(values: &mut Values, environment: Environment, address: &str) -> Option<Tls> {
    let production = environment == Environment::Production;
    if !is_requested(values) {
        check_plaintext(values, production);
        return None;
    }
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let options_file = tls::path(values, OPTIONS_FILE);
    for name in FILES {
        match (tls::path(values, name), &options_file) {
            (Some(_), Some(_)) => values.refuse(name, &format!("conflicts with MALACHI_{OPTIONS_FILE}")),
            (None, None) => values.refuse(name, "is required for TLS between nodes"),
            _ => {}
        }
    }
    let (name, settings) = if let Some(path) = options_file {
        let settings = read_options(&path, host)
            .inspect_err(|problem| values.refuse(OPTIONS_FILE, &format!("cannot be used: {problem}")));
        (OPTIONS_FILE, settings.ok()?)
    } else {
        let [certificate, key, ca] = FILES.map(|name| tls::path(values, name));
        (FILES[0], Settings::for_peers(host, certificate?, key?, ca?))
    };
    tls::open(values, name, settings, production).map(Tls)
}

fn first_file_setting(values: &Values) -> Option<&'static str> {
    FILES.into_iter().chain([OPTIONS_FILE]).find(|name| tls::path(values, name).is_some())
}

fn check_plaintext(values: &mut Values, production: bool) {
    if let Some(name) = first_file_setting(values) {
        // Fail rather than let the operator believe that peer traffic is encrypted.
        values.refuse(name, "is set, but MALACHI_PEER_TLS is false");
    } else if production && cluster::peering_enabled(values) {
        if values.is_set("PEER_TLS") {
            values.warn("PEER_TLS", "sends records and password hashes between nodes in clear text");
        } else {
            let problem = "is required in a production cluster; create certificates with `malachi cert init`, \
                           or set MALACHI_PEER_TLS=false if the network itself encrypts";
            values.refuse(FILES[0], problem);
        }
    }
}

/// Parses `cert=`, `key=`, `ca=` and `versions=` lines. Relative paths start at the file's directory.
fn read_options(path: &Path, host: &str) -> Result<Settings, String> {
    let content = files::read(path).map_err(|error| error.0)?;
    let content = String::from_utf8_lossy(&content);
    let mut options = SortedMap::new();
    for (line, number) in content.lines().map(str::trim).zip(1..) {
        match line.split_once('=').map(|(name, value)| (name.trim(), value.trim())) {
            _ if line.is_empty() || line.starts_with('#') => {}
            Some((name @ ("cert" | "key" | "ca" | "versions"), value)) if !value.is_empty() => {
                if options.insert(name, value).is_some() {
                    return Err(format!("line {number} repeats `{name}=`"));
                }
            }
            // The line is not quoted, in case the setting names a private key by mistake.
            _ => return Err(format!("line {number} is not cert=FILE, key=FILE, ca=FILE or versions=LIST")),
        }
    }
    let file = |name: &str| -> Result<PathBuf, String> {
        Ok(path.with_file_name(options.get(name).ok_or(format!("it has no `{name}=` line"))?))
    };
    let mut settings = Settings::for_peers(host, file("cert")?, file("key")?, file("ca")?);
    if let Some(list) = options.get("versions") {
        let versions: Option<_> = list.split(',').map(|name| Version::parse(name.trim())).collect();
        settings.versions = versions.ok_or("the supported versions are tlsv1.3 and tlsv1.2")?;
    }
    Ok(settings)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn options_file_is_understood_in_full_or_refused() {
        let dir = tempfile::tempdir().unwrap();
        let read = |rest: &str| {
            let path = dir.path().join("options");
            std::fs::write(&path, format!("# peers\n\ncert = c.pem\r\nkey=/k.pem\n{rest}")).unwrap();
            read_options(&path, "h")
        };
        let expected = Settings::for_peers("h", dir.path().join("c.pem"), "/k.pem".into(), "/a".into());
        assert_eq!(read("ca=/a"), Ok(expected));
        assert_eq!(read("ca=a\nversions=tlsv1.2").unwrap().versions, [Version::Tls12]);
        for (rest, problem) in [
            ("", "no `ca=` line"),
            ("ca=", "line 5 is not"),
            ("ca=a\nverify=none", "line 6 is not"),
            ("ca=a\nkey=b", "repeats `key=`"),
            ("ca=a\nversions=tlsv1.3,tlsv1.1", "supported versions"),
        ] {
            assert!(read(rest).unwrap_err().contains(problem), "{rest}");
        }
    }
}
