//! Rules for the environment variables that stand in for flags.

use std::net::Ipv6Addr;

use clap::error::{ContextKind, ContextValue};

/// The variable behind `--port`, unless Kubernetes has set it to `tcp://ADDRESS` for a service `malachi`.
pub(crate) fn port_variable() -> Option<&'static str> {
    let text = std::env::var("MALACHI_PORT").unwrap_or_default();
    (!text.starts_with("tcp://") && !text.starts_with("udp://")).then_some("MALACHI_PORT")
}

/// Accepts a host name or an IP address. Brackets around an IPv6 address are optional.
pub(crate) fn parse_host(text: &str) -> Result<String, &'static str> {
    let text = text.trim();
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let is_ipv6 = bare.split('%').next().is_some_and(|address| address.parse::<Ipv6Addr>().is_ok());
    let is_name = !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || "._-".contains(c));
    (is_ipv6 || is_name)
        .then(|| text.to_owned())
        .ok_or("expected one host name or IP address, without a port; --brokers takes HOST:PORT lists")
}

/// Accepts `HOST:PORT`. A fallback is used only during an outage, which is too late to find a typo.
pub(crate) fn parse_address(text: &str) -> Result<String, &'static str> {
    let text = text.trim();
    let is_valid = text.rsplit_once(':').is_some_and(|(host, port)| {
        parse_host(host).is_ok() && port.parse::<u16>().is_ok_and(|port| port > 0)
    });
    is_valid.then(|| text.to_owned()).ok_or("expected HOST:PORT")
}

/// The variable that holds the value which `error` refuses. Clap names only the flag.
pub(crate) fn variable_at_fault(mut command: clap::Command, error: &clap::Error) -> Option<String> {
    let (ContextValue::String(flag), ContextValue::String(value)) =
        (error.get(ContextKind::InvalidArg)?, error.get(ContextKind::InvalidValue)?)
    else {
        return None;
    };
    command.build();
    let variable = variable_of(&command, flag)?;
    let text = std::env::var(variable).ok()?;
    (text == *value || text.split(',').any(|item| item == value)).then(|| variable.to_owned())
}

fn variable_of<'a>(command: &'a clap::Command, flag: &str) -> Option<&'a str> {
    let own = command.get_arguments().find(|arg| arg.to_string() == flag);
    own.and_then(|arg| arg.get_env()?.to_str())
        .or_else(|| command.get_subcommands().find_map(|command| variable_of(command, flag)))
}
