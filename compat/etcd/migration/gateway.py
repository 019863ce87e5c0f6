"""Client of the JSON gateway, which every version of etcd and Kiva serve alike."""

import base64
import contextlib
import http.client
import json
import ssl
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

Json = dict[str, Any]

ROOT = ("root", "secret")
# Longer than a server's own timeout, so that its answer is seen.
TIMEOUT_SECONDS = 60
# Refusals that a new token mends.
NEEDS_LOGIN = ("user name is empty", "invalid auth token", "revision of auth store is old")


class RefusedError(Exception):
    """A server's answer with an error."""


# All ways in which a call fails.
CALL_ERRORS = (RefusedError, OSError, http.client.HTTPException)


def encode(text: str) -> str:
    """Returns a key or value as the gateway takes it. Each character stands for one byte."""
    return base64.b64encode(text.encode("latin-1")).decode()


def decode(field: str) -> str:
    return base64.b64decode(field).decode("latin-1")


def prefix(text: str) -> Json:
    return {"key": encode(text), "range_end": encode(text[:-1] + chr(ord(text[-1]) + 1))}


ALL_KEYS = {"key": encode("\0"), "range_end": encode("\0")}


def put_request(key: str, value: str) -> Json:
    """Returns a put within a transaction."""
    return {"request_put": {"key": encode(key), "value": encode(value)}}


def revision_of(response: Json) -> int:
    return int(response["header"]["revision"])


@dataclass
class Client:
    """Client of one member. It logs in once the member asks for it."""

    port: int
    user: tuple[str, str] | None = ROOT
    tls: ssl.SSLContext | None = None
    timeout_seconds: float = TIMEOUT_SECONDS
    token: str = ""

    def call(self, path: str, **request: object) -> Json:
        try:
            return self._call_once(path, request)
        except RefusedError as refusal:
            if self.user is None or not any(text in str(refusal) for text in NEEDS_LOGIN):
                raise
        self.log_in()
        return self._call_once(path, request)

    def log_in(self) -> None:
        assert self.user is not None
        name, password = self.user
        self.token = ""
        login = self._call_once("auth/authenticate", {"name": name, "password": password})
        self.token = login["token"]

    def put(self, key: str, value: str = "", **options: object) -> int:
        return revision_of(self.call("kv/put", key=encode(key), value=encode(value), **options))

    def get(self, key: str, **options: object) -> Json:
        return self.call("kv/range", key=encode(key), **options)

    def revision(self) -> int:
        """Returns the revision that the member has applied, with or without a leader."""
        return revision_of(self.get("any", serializable=True))

    @contextlib.contextmanager
    def watch(self, start_revision: int) -> Iterator["Watch"]:
        # A stream reports a missing token in several ways, so a plain call gets one first.
        self.revision()
        create = {**ALL_KEYS, "start_revision": start_revision, "prev_kv": True}
        with self._post("watch", {"create_request": create}) as response:
            yield Watch(response)

    def _call_once(self, path: str, request: Json) -> Json:
        with self._post(path, request) as response:
            answer: Json = json.load(response)
        return answer

    @contextlib.contextmanager
    def _post(self, path: str, request: Json) -> Iterator[http.client.HTTPResponse]:
        address = f"127.0.0.1:{self.port}"
        connection = (
            http.client.HTTPSConnection(address, timeout=self.timeout_seconds, context=self.tls)
            if self.tls
            else http.client.HTTPConnection(address, timeout=self.timeout_seconds)
        )
        with contextlib.closing(connection):
            headers = {"Authorization": self.token} if self.token else {}
            connection.request("POST", f"/v3/{path}", json.dumps(request).encode(), headers)
            response = connection.getresponse()
            if response.status != http.HTTPStatus.OK:
                text = response.read().decode()
                raise RefusedError(json.loads(text)["message"] if text.startswith("{") else text)
            yield response


@dataclass
class Watch:
    """Open watch of all keys."""

    stream: http.client.HTTPResponse

    def events_until(self, last_revision: int) -> list[Json]:
        """Reads up to a revision, and drops later events of the same response."""
        events: list[Json] = []
        while not events or int(events[-1]["kv"]["mod_revision"]) < last_revision:
            line = self.stream.readline()
            result = json.loads(line or "{}").get("result")
            if result is None or result.get("canceled"):
                raise RefusedError(f"the watch has ended: {line.decode()}")
            events += result.get("events", [])
        return [event for event in events if int(event["kv"]["mod_revision"]) <= last_revision]
