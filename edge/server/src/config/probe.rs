//! Where `malachi health` finds the dashboard port of the broker that has the same settings.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use super::sources::{Origin, Sources};
use super::{ConfigError, environment_variables, evaluate, list};

/// The settings without which the port cannot be found.
const NEEDED: [&str; 3] =
    ["MALACHI_DASHBOARD_PORT", "MALACHI_DASHBOARD_BIND_ADDRESS", "MALACHI_BIND_ADDRESS"];

/// How to reach the local dashboard port.
#[derive(Clone, Debug)]
pub struct ProbeTarget {
    pub address: SocketAddr,
    balancers: Vec<ipnet::IpNet>,
}

impl ProbeTarget {
    /// Reads the environment and the configuration file as the broker does.
    ///
    /// # Errors
    /// Fails if the file is unusable or the address is invalid. Other problems, such as a certificate that has
    /// expired since the start, are ignored: they must not make a supervisor kill a broker that works.
    pub fn load(file: Option<&Path>) -> Result<Self, String> {
        let sources = Sources::read(environment_variables(), file);
        let (config, values) = evaluate(&sources);
        let has_file =
            list::all().any(|setting| sources.inputs(setting).any(|input| input.origin == Origin::File));
        let is_needed = |problem: &&ConfigError| NEEDED.contains(&problem.name.as_str());
        let of_file = sources.problems.first().filter(|_| !has_file);
        if let Some(problem) = of_file.or(values.problems.iter().find(is_needed)) {
            return Err(problem.to_string());
        }
        let ip: IpAddr = match config.bind.dashboard {
            Some(ip) if !ip.is_unspecified() => ip,
            Some(IpAddr::V6(_)) => Ipv6Addr::LOCALHOST.into(),
            Some(IpAddr::V4(_)) | None => Ipv4Addr::LOCALHOST.into(),
        };
        Ok(Self {
            address: SocketAddr::new(ip, config.ports.dashboard),
            balancers: config.identity.http_balancers,
        })
    }

    /// Whether a connection from `source` must start with a PROXY protocol header.
    #[must_use]
    pub fn needs_proxy_header(&self, source: IpAddr) -> bool {
        self.balancers.iter().any(|network| network.contains(&source.to_canonical()))
    }
}
