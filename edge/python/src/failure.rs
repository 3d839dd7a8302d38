//! Errors as plain data, which `malachi/errors.py` turns into exceptions.

use client::topic_setup::SetupError;
use client::{Effect, Error, Reason};
use pyo3::prelude::*;

pub(crate) type Result<T, E = Failure> = std::result::Result<T, E>;

#[derive(Clone)]
pub(crate) struct Failure {
    code: String,
    message: String,
    pub(crate) may_have_happened: bool,
    retriable: bool,
    lost: Option<u64>,
}

impl Failure {
    /// A permanent failure that changed nothing.
    pub(crate) fn new(code: &str, message: impl ToString) -> Self {
        let code = code.to_owned();
        let message = message.to_string();
        Self { code, message, may_have_happened: false, retriable: false, lost: None }
    }

    pub(crate) fn invalid(message: impl ToString) -> Self {
        Self::new("invalid_argument", message)
    }

    pub(crate) fn closed(what: &str) -> Self {
        Self::new("closed", format!("the {what} is closed"))
    }

    /// Puts `context` in front of the message.
    pub(crate) fn about(self, context: &str) -> Self {
        Self { message: format!("{context}: {}", self.message), ..self }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let mut cause = &error;
        while let Error::UnknownOutcome(inner) | Error::NotSent(inner) = cause {
            cause = inner;
        }
        let code = match cause {
            Error::Refused(reason) => reason.as_str(),
            Error::RefusedUnknown(code) => code,
            Error::Network(_) | Error::Closed => "connection_lost",
            Error::ConnectFailed(_) => "connect_failed",
            Error::Tls(_) => "tls",
            Error::BrokerTooOld(_) => "broker_too_old",
            Error::WrongCluster(_) => "wrong_cluster",
            Error::CredentialsRequired => "credentials_required",
            Error::TimedOut => "timeout",
            Error::InvalidUsage(_) => "invalid_argument",
            Error::TooLarge { .. } | Error::ResponseTooLarge { .. } => "frame_too_large",
            Error::TopicDeleted => "topic_deleted",
            Error::RecordsLost(_) => "records_lost",
            Error::AssignmentLost => "assignment_lost",
            _ => "protocol",
        };
        Self {
            code: code.to_owned(),
            message: cause
                .reason()
                .map_or_else(|| cause.to_string(), |reason| reason.description().to_owned()),
            may_have_happened: error.effect() == Effect::Unknown,
            retriable: cause.is_connection_lost() || cause.reason().is_some_and(Reason::is_retriable),
            lost: if let Error::RecordsLost(loss) = cause { loss.count } else { None },
        }
    }
}

impl From<SetupError<Error>> for Failure {
    fn from(error: SetupError<Error>) -> Self {
        match error {
            SetupError::Invalid(message) => Self::invalid(message),
            SetupError::Failed(error) => error.into(),
            SetupError::Incomplete(error) => {
                Self { may_have_happened: true, ..error.into() }.about("exists, but is only partly set up")
            }
        }
    }
}

impl From<Failure> for PyErr {
    fn from(failure: Failure) -> Self {
        let Failure { code, message, may_have_happened, retriable, lost } = failure;
        let arguments = (message, code, may_have_happened, retriable, lost);
        Python::attach(|py| {
            let created =
                py.import("malachi.errors").and_then(|errors| errors.call_method1("_create", arguments));
            created.map_or_else(|error| error, Self::from_value)
        })
    }
}
