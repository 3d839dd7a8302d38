//! Translates the listeners' TLS. Our ports share one certificate, one CA and one rule about client certificates.
//!
//! A port that had TLS always keeps it, even though the node cannot start until its keystore is converted.

use kafka::properties::Property;
use types::settings::items;

use super::Verdict::{Translated, Unsupported};
use super::draft::{Draft, is_placeholder};
use super::listeners::Port;
use crate::config::kafka::tls_setting;
use crate::tls::Version;

const CLIENT_AUTH: &str = "ssl.client.auth";
const KEYSTORE: &str = "ssl.keystore.location";
const TRUSTSTORE: &str = "ssl.truststore.location";

/// What a listener asks of its clients' certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientAuth {
    None,
    Requested,
    Required,
}

pub(super) fn translate(draft: &mut Draft<'_>, ports: &[Port], config_dir: &str) {
    let secured = Vec::from_iter(ports.iter().filter(|port| port.protocol.has_tls));
    if secured.is_empty() {
        draft.set("REQUIRE_TLS", "false");
        draft.step(
            "No port has TLS. That includes the ports that Kafka lacks and that take passwords: 4040 for the CLI, \
             4041 for metrics and 4042 for the console. Put them behind your firewall too.",
        );
        return;
    }
    for port in ports.iter().filter(|port| !port.protocol.has_tls) {
        draft.set(tls_setting(port.role), "false");
    }
    certificate(draft, &secured, config_dir);
    versions(draft, &secured);
    client_certificates(draft, &secured, config_dir);
}

pub(super) fn client_auth(draft: &Draft<'_>, port: &Port) -> ClientAuth {
    match client_auth_property(draft, port).map(|property| property.value.to_ascii_lowercase()).as_deref() {
        None | Some("none") => ClientAuth::None,
        Some("requested") => ClientAuth::Requested,
        // A value that is not understood must not open the port.
        Some(_) => ClientAuth::Required,
    }
}

fn client_auth_property<'a>(draft: &Draft<'a>, port: &Port) -> Option<&'a Property> {
    if !port.protocol.has_tls {
        None
    } else if port.protocol.has_sasl {
        // Kafka ignores the broker's value for SASL_SSL.
        port.own(draft, CLIENT_AUTH)
    } else {
        port.get(draft, CLIENT_AUTH)
    }
}

/// The first port's value of a config. Another port's that differs is marked as unsupported.
fn shared<'a>(draft: &mut Draft<'a>, ports: &[&Port], name: &str) -> Option<&'a Property> {
    let properties = Vec::from_iter(ports.iter().filter_map(|port| port.get(draft, name)));
    let first = *properties.first()?;
    for other in properties.iter().filter(|other| other.name != first.name) {
        if other.value == first.value {
            draft.remark(&other.name, Translated, format!("as line {}", first.line));
        } else {
            draft.remark(
                &other.name,
                Unsupported,
                format!("both Kafka ports use that of line {}", first.line),
            );
        }
    }
    Some(first)
}

/// The store's path, if the broker can read it as it is.
fn pem_path<'a>(draft: &Draft<'a>, port: &Port, store: Option<&'a Property>, kind: &str) -> Option<&'a str> {
    let is_pem = port.get(draft, kind).is_some_and(|kind| kind.value.eq_ignore_ascii_case("PEM"));
    let path = store?.value.as_str();
    (is_pem && !is_placeholder(path) && !path.contains(char::is_control)).then_some(path)
}

fn certificate(draft: &mut Draft<'_>, ports: &[&Port], config_dir: &str) {
    let store = shared(draft, ports, KEYSTORE);
    let is_encrypted = ports[0].get(draft, "ssl.key.password").is_some();
    let usable = pem_path(draft, ports[0], store, "ssl.keystore.type").filter(|_| !is_encrypted);
    let chain = usable.map_or(format!("{config_dir}/node.pem"), str::to_owned);
    let key = usable.map_or(format!("{config_dir}/node-key.pem"), str::to_owned);
    let lines = [draft.set("TLS_CERTFILE", &chain), draft.set("TLS_KEYFILE", &key)];
    if let Some(store) = store {
        draft.remark(&store.name, Translated, lines.join(", "));
    }
    if usable.is_none() {
        draft.step(format!(
            "Save the certificate chain as {chain}, and its key as {key}, both as unencrypted PEM. For a Java \
             keystore:\n\
             keytool -importkeystore -srckeystore KEYSTORE -destkeystore node.p12 -deststoretype PKCS12\n\
             openssl pkcs12 -in node.p12 -nokeys -out {}\n\
             openssl pkcs12 -in node.p12 -nocerts -nodes -out {}",
 types::text::quote(&chain), types::text::quote(&key)
        ));
    }
}

fn versions(draft: &mut Draft<'_>, ports: &[&Port]) {
    let Some(property) = shared(draft, ports, "ssl.enabled.protocols") else { return };
    let known = Vec::from_iter(items(&property.value).filter(|version| Version::parse(version).is_some()));
    if !known.is_empty() {
        draft.translate(property, "TLS_VERSIONS", &known.join(",").to_ascii_lowercase());
    }
    if known.len() < items(&property.value).count() {
        draft.remark(&property.name, Unsupported, "only TLSv1.2 and TLSv1.3 exist here");
    }
}

fn client_certificates(draft: &mut Draft<'_>, ports: &[&Port], config_dir: &str) {
    let asking =
        Vec::from_iter(ports.iter().copied().filter(|port| client_auth(draft, port) != ClientAuth::None));
    let Some(first) = asking.first() else { return };
    let mut lines = vec![draft.set("TLS_VERIFY", "verify_peer")];

    // A port without SASL refuses a client without a certificate anyway, because that client cannot log in.
    let requires = |port: &&Port| client_auth(draft, port) == ClientAuth::Required;
    if ports.iter().all(requires) || ports.iter().any(|port| port.protocol.has_sasl && requires(port)) {
        lines.push(draft.set("TLS_FAIL_IF_NO_PEER_CERT", "true"));
        draft.step(
            "Every client of a TLS port needs a certificate, also the CLI: give it --cert and --cert-key.",
        );
    }
    if let Some(port) = asking.iter().find(|port| !port.protocol.has_sasl) {
        lines.push(draft.set("MTLS_AUTH", "true"));
        // Otherwise a deny rule for a common name would also bind the subjects that have it.
        lines.push(draft.set("MTLS_POLICY", "subject"));
        if let Some(rules) = port.get(draft, "ssl.principal.mapping.rules") {
            // Kafka allows line breaks between the rules.
            let one_line = String::from_iter(rules.value.lines().map(str::trim));
            draft.translate(rules, "MTLS_PRINCIPAL_MAPPING_RULES", &one_line);
        }
        draft.step(format!(
            "A client certificate logs in on every port that has TLS, and not only on that of {}.",
            port.endpoint.name
        ));
    }
    for port in &asking {
        if let Some(property) = client_auth_property(draft, port) {
            draft.remark(&property.name, Translated, lines.join(", "));
        }
    }

    let store = shared(draft, &asking, TRUSTSTORE);
    let usable = pem_path(draft, first, store, "ssl.truststore.type");
    let path = usable.map_or(format!("{config_dir}/clients-ca.pem"), str::to_owned);
    let line = draft.set("TLS_CACERTFILE", &path);
    if let Some(store) = store {
        draft.remark(&store.name, Translated, line);
    }
    if usable.is_none() {
        draft.step(format!(
            "Save the CAs of your clients as PEM. For a Java truststore:\nkeytool -list -rfc -keystore TRUSTSTORE > {}", types::text::quote(&path)
        ));
    }
}
