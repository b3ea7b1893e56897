"""A client for Blixard clusters. It needs Python 3.11 and no other package.

    from blixard import Client

    client = Client(["10.0.0.1:7946", "10.0.0.2:7946"])
    for vm in client.list_vms().get("vms", []):
        print(vm["name"], vm["status"]["phase"])

Requests and answers are dictionaries, as in the JSON of the API (docs/api.md).
"""

from __future__ import annotations

import base64
import http.client
import json
import os
import secrets
import ssl
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from typing import Any

from . import api
from .api import *  # noqa: F403


class BlixardError(Exception):
    """The cluster refuses a request.

    code is that of Connect and gRPC, such as not_found. reason is one stable word.
    """

    def __init__(self, code: str, reason: str, message: str):
        super().__init__(message)
        self.code = code
        self.reason = reason


def _servers_in(token: str | None) -> list[str]:
    try:
        return json.loads(base64.urlsafe_b64decode((token or "").strip().removeprefix("blx1.") + "=="))["a"]
    except (ValueError, KeyError):
        raise ValueError("no server is known: pass servers, or set BLIXARD_TOKEN") from None


class Client(api.Methods):
    """Client calls the servers of a cluster.

    A call that gets no answer is repeated at the next server, for at most timeout seconds.
    Changes have a request id, so the cluster executes a repeated one once.

    token is an API token (default: BLIXARD_TOKEN). The cluster's CA is in tls, or in SSL_CERT_FILE.

    servers defaults to those in the token. The client adds the servers that answers name, and
    forgets removed ones. It keeps a given address that no answer has named, such as a load balancer's.
    """

    def __init__(self, servers: list[str] | None = None, timeout: float = 30, tls: ssl.SSLContext | None = None, token: str | None = None):
        self.timeout = timeout
        self.tls = tls
        self.token = token or os.environ.get("BLIXARD_TOKEN")
        self.servers = list(servers or _servers_in(self.token))
        self._kept = list(servers or [])
        self._at = 0
        self._revision = 0

    def call(self, service: str, method: str, request: Any, change: bool) -> Any:
        deadline = time.monotonic() + self.timeout
        request = dict(request)
        made = change and not request.get("requestId")
        lost = False  # an earlier attempt may have been executed
        while True:
            try:
                if made and "requestId" not in request:
                    request["requestId"] = f"{self._known()}-{secrets.token_hex(16)}"
                return json.load(self._send(f"/blixard.v1.{service}/{method}", request))
            except BlixardError as e:
                if e.reason == "RequestIdExpired" and made and not lost:
                    del request["requestId"]
                elif e.code != "unavailable" or time.monotonic() > deadline:
                    raise
                lost = lost or e.code == "unavailable"
            except (OSError, http.client.HTTPException):
                if time.monotonic() > deadline:
                    raise
                lost = True
            self._at += 1
            time.sleep(0.05)

    def follow(self, kind: str, labels: dict[str, str] | None = None) -> Iterator[tuple[int, list[Any]]]:
        """Yield all resources of a kind, and again after each change, with the revision.

        After a change of your own, ignore lists with a lower revision than its answer.
        """
        known: dict[str, Any] = {}  # by uid
        revision = 0
        while True:
            step = dict(known) if revision else {}
            try:
                for part in self._stream([kind], revision, labels):
                    for r in part.get("removed", []):
                        step.pop(r["uid"], None)
                    for r in part.get(kind + "s", []):
                        step[r["uid"]] = r
                    if "revision" in part:
                        known, revision = dict(step), int(part["revision"])
                        yield revision, list(known.values())
            except BlixardError as e:
                if e.reason != "Compacted":
                    raise
                revision = 0  # read everything again

    def watch(self, kinds: list[str], revision: int = 0, labels: dict[str, str] | None = None) -> Iterator[api.WatchResponse]:
        """Yield what changed after a revision, and then every later change.

        kinds are vm, node, volume, network, snapshot, image and event. After a break, the
        watch continues at another server. BlixardError with the reason Compacted: list again.
        """
        while True:
            for step in self._stream(kinds, revision, labels):
                yield step
                revision = int(step.get("revision", revision))

    def _stream(self, kinds: list[str], revision: int, labels: dict[str, str] | None) -> Iterator[Any]:
        """Yield the answers of one server until the connection breaks."""
        query = [("kind", k) for k in kinds] + [("label", f"{k}={v}") for k, v in (labels or {}).items()]
        try:
            for line in self._send("/v1/watch?" + urllib.parse.urlencode([*query, ("revision", revision)])):
                step = json.loads(line)
                if "error" in step:
                    break
                yield step
        except BlixardError as e:
            if e.code != "unavailable":
                raise
        except (OSError, http.client.HTTPException, ValueError):
            pass
        self._at += 1
        time.sleep(0.05)

    def _known(self) -> int:
        """Return a revision of the cluster, for a request id."""
        if not self._revision:
            self._send("/blixard.v1.NodeService/ListNodes", {"pageSize": 1}).close()
        return self._revision

    def _send(self, path: str, message: Any = None) -> http.client.HTTPResponse:
        server = self.servers[self._at % len(self.servers)]
        request = urllib.request.Request(
            (server if "://" in server else f"https://{server}") + path,
            data=None if message is None else json.dumps(message).encode(),
            headers={"Content-Type": "application/json"},
        )
        if self.token:
            request.add_unredirected_header("Authorization", f"Bearer {self.token}")
        try:
            # A server sends something at least every 10 s.
            response = urllib.request.urlopen(request, timeout=min(self.timeout, 12), context=self.tls)
        except urllib.error.HTTPError as e:
            with e:
                body = e.read()
            self._learn(e.headers)
            try:
                error = json.loads(body)
            except ValueError:
                error = {}
            raise BlixardError(error.get("code", "unavailable"), e.headers.get("Blixard-Reason", ""), error.get("message", str(e))) from None
        self._learn(response.headers)
        if response.url == request.full_url and request.type == "https":
            self._learn_servers(server, response.headers.get("Blixard-Servers", ""))
        return response

    def _learn_servers(self, sender: str, header: str) -> None:
        named = [a for a in header.split(",") if a and "/" not in a]
        if not named:
            return
        self._kept = [a for a in self._kept if a.removeprefix("https://") not in named]
        self.servers = self._kept + named
        sender = sender if sender in self._kept else sender.removeprefix("https://")
        self._at = self.servers.index(sender) if sender in self.servers else 0

    def _learn(self, headers: Any) -> None:
        self._revision = int(headers.get("Blixard-Revision", 0)) or self._revision
