"""Errors, and their form in the answers of servers."""

import json
from typing import Any


class KivaError(Exception):
    """Base of all errors. Only after an `UnknownOutcomeError` may a transaction be committed."""


class ConflictError(KivaError):
    """Rivals have won until the timeout."""

    _retry: str | None = None


class UnknownOutcomeError(KivaError):
    """No server could tell if a commit has happened. Ask `settle(start_ts, key)` later."""

    start_ts = 0
    key = b""


class UnavailableError(KivaError):
    """No server could serve the call until the timeout."""


class NotSentError(UnavailableError):
    """Failure to connect, after which even a commit may go to another server."""


class BusyError(UnavailableError):
    """The pool had no connection for the call, which says nothing about the server."""


class WrongClusterError(KivaError):
    """Another cluster has the addresses, as after a restore. Only a new client may use it."""


class InvalidError(KivaError):
    """Wrong request, such as an addition to a value that is no number."""


class DeniedError(KivaError):
    """The certificate is missing, or its user lacks a permission."""


class TooOldError(KivaError):
    """Garbage collection has passed the timestamp."""


class TooLargeError(KivaError):
    """A request or its response is above the servers' limits."""


# Errors after which another server may do better.
SERVER_FAILURES = (UnavailableError, UnknownOutcomeError, WrongClusterError)

_BY_CODE: dict[str, type[KivaError]] = {
    "conflict": ConflictError,
    "unknown": UnknownOutcomeError,
    "unavailable": UnavailableError,
    "invalid": InvalidError,
    "denied": DeniedError,
    "too_old": TooOldError,
    "too_large": TooLargeError,
    "wrong_cluster": WrongClusterError,
}

# Refusals by a port or a proxy. Their other errors do not prove that nothing was executed.
_BY_STATUS: dict[int, type[KivaError]] = {
    400: InvalidError,
    401: DeniedError,
    403: DeniedError,
    413: TooLargeError,
}

_from_json = json.JSONDecoder().raw_decode


def error_of(status: int, fields: dict[str, Any]) -> KivaError:
    """Returns the error that an answer or a line of a feed describes."""
    kind = _BY_CODE.get(str(fields.get("code"))) or _BY_STATUS.get(status, UnknownOutcomeError)
    error = kind(fields.get("error") or f"HTTP status {status}, not from the transaction service")
    if isinstance(error, ConflictError):
        error._retry = fields.get("retry")
    return error


def decode_answer(status: int, body: bytearray) -> dict[str, Any]:
    """Returns the fields of a successful answer, and raises the error of any other."""
    try:
        fields, _ = _from_json(body.decode())
    except ValueError:
        fields = None
    if not isinstance(fields, dict):
        # Servers and proxies name the protocol that they want.
        if status == 400 and b"HTTPS" in body:
            raise InvalidError("the server requires TLS: pass tls=tls_context(ca, cert, key)")
        raise error_of(status, {})
    if status != 200:
        raise error_of(status, fields)
    return fields


def cannot_connect(cause: OSError) -> KivaError:
    is_plain = getattr(cause, "reason", "") in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")
    reason = "the server has no TLS: leave out `tls=`" if is_plain else str(cause) or "timed out"
    return NotSentError(f"cannot connect: {reason}")


def no_answer(cause: Exception | str) -> KivaError:
    return UnknownOutcomeError(f"no answer: {cause}")


def pool_is_busy() -> KivaError:
    hint = "make fewer calls at once, or raise max_connections"
    return BusyError(f"all connections were busy until the timeout: {hint}")
