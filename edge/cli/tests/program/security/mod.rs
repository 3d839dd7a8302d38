//! Authentication, authorization, TLS and resource limits, on real processes.
mod access;
mod anonymous;
mod audit;
pub(crate) mod authentication;
mod budget;
mod certificate_kinds;
mod clients;
mod deny;
mod logins;
mod overload;
mod quotas;
mod rules;
mod settings;
mod setup;
mod tls;
