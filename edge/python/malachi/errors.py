"""The exceptions. A bad argument raises the built-in `TypeError` or `ValueError` instead."""


class MalachiError(Exception):
    """A failed operation.

    Attributes:
        code: A stable name for the cause, such as `no_such_topic`.
        may_have_happened: If false, the write or change was not applied, and repeating it cannot create a
            duplicate. If true, the client cannot know.
        retriable: Whether the cause is transient.
    """

    def __init__(
        self, message: str, code: str = "", may_have_happened: bool = False, retriable: bool = False
    ) -> None:
        super().__init__(message)
        self.code = code
        self.may_have_happened = may_have_happened
        self.retriable = retriable

    def __str__(self) -> str:
        outcome = "; it may have taken effect" if self.may_have_happened else ""
        return f"{self.args[0]} [{self.code}{outcome}]"


class UnavailableError(MalachiError):
    """The cluster cannot serve the request for now."""


class NetworkError(UnavailableError, ConnectionError):
    """No broker could be reached, or the connection was lost."""


class TimedOutError(UnavailableError, TimeoutError):
    """The time ran out before the outcome was known."""


class BufferFullError(MalachiError, BufferError):
    """The producer's buffer stayed full for the whole timeout. The record was not queued."""


class TlsError(MalachiError):
    """A certificate file is unusable, or the TLS handshake failed."""


class AuthenticationError(MalachiError):
    """The login was refused, or the broker needs credentials."""


class PermissionDeniedError(MalachiError):
    """The user lacks the permission or ACL entry."""


class NotFoundError(MalachiError):
    """The topic, range, group or user does not exist, or was deleted."""


class AlreadyExistsError(MalachiError):
    """The topic or user already exists."""


class RecordTooLargeError(MalachiError):
    """The record exceeds the broker's maximum request size."""


class RecordsLostError(MalachiError):
    """Unread records are gone. `count` is their number, if it is known."""

    count: int | None = None


class AssignmentLostError(MalachiError):
    """A commit came too late, so the records will be delivered again. The consumer remains usable."""


class MemberFencedError(MalachiError):
    """A newer consumer has joined the group under the same member name, and has replaced this one."""


class ClosedError(MalachiError):
    """The object is closed (code `closed`), or belongs to the parent of this process (code `forked`)."""


_CODES: dict[type[MalachiError], str] = {
    AlreadyExistsError: "already_exists user_exists",
    AssignmentLostError: "assignment_lost",
    AuthenticationError: "account_locked auth_required credentials_required invalid_credentials "
    "mtls_auth_disabled mtls_auth_unavailable no_peer_certificate oidc_auth_disabled oidc_misconfigured",
    ClosedError: "closed forked",
    MemberFencedError: "member_fenced",
    NetworkError: "connect_failed connection_lost",
    NotFoundError: "no_such_group no_such_member no_such_range no_such_record no_such_topic record_expired "
    "topic_deleted user_not_found",
    PermissionDeniedError: "permission_denied",
    RecordTooLargeError: "frame_too_large",
    RecordsLostError: "data_loss records_lost",
    TimedOutError: "timeout",
    TlsError: "tls",
}
_CLASSES = {code: kind for kind, codes in _CODES.items() for code in codes.split()}


def _create(message: str, code: str, may_have_happened: bool, retriable: bool, lost: int | None) -> Exception:
    """Called by the native module for every failure."""
    if code == "invalid_argument":
        return ValueError(message)
    kind = _CLASSES.get(code, UnavailableError if retriable else MalachiError)
    error = kind(message, code, may_have_happened, retriable)
    if isinstance(error, RecordsLostError):
        error.count = lost
    return error
