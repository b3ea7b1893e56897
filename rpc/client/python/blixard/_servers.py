"""The servers of a cluster, as a transport for Connect."""

import base64
import json
import time
from pathlib import Path

from pyqwest import SyncHTTPTransport, SyncRequest, SyncResponse

# How long a server may send nothing. A watch gets a message at least every 10 s.
_SILENCE_SECONDS = 12


class Servers:
    """Servers sends each request to the current server.

    The list gains the servers that answers name, and loses removed ones. It keeps a given address
    that no answer has named, such as a load balancer's.
    """

    URL = "https://cluster.invalid"  # stands for the current server in a request

    def __init__(self, given: list[str], token: str, ca_file: str, timeout: float):
        self._token = token
        self._given = _urls_of(given)
        self._urls = self._given or _urls_of(_servers_in(token))
        self.current = self._urls[0]
        self.revision = 0  # of the last answer

        self._http = SyncHTTPTransport(
            tls_ca_cert=Path(ca_file).read_bytes() if ca_file else None,
            tls_include_system_certs=not ca_file,
            read_timeout=min(timeout, _SILENCE_SECONDS),
            follow_redirects=False,
        )

    def execute_sync(self, request: SyncRequest) -> SyncResponse:
        server = self.current
        url = server + request.url.removeprefix(self.URL)
        headers = request.headers
        if self._token:
            headers["Authorization"] = f"Bearer {self._token}"
        response = self._http.execute_sync(SyncRequest(request.method, url, headers, request.content))

        self.revision = int(response.headers.get("Blixard-Revision", "0")) or self.revision
        if response.status == 200 and server.startswith("https://"):
            self._learn(response.headers.get("Blixard-Servers", ""))
        return response

    def leave(self, failed: str) -> None:
        """Continue with the next server after a short pause, unless another call has already left the failed one."""
        urls = self._urls
        if failed == self.current:
            following = urls.index(failed) + 1 if failed in urls else 0
            self.current = urls[following % len(urls)]
        time.sleep(0.05)

    def _learn(self, header: str) -> None:
        named = _urls_of([address for address in header.split(",") if address and "/" not in address])
        if not named:
            return

        self._given = [url for url in self._given if url not in named]
        self._urls = self._given + named
        if self.current not in self._urls:
            self.current = self._urls[0]


def _urls_of(servers: list[str]) -> list[str]:
    """Return the URL of each server once."""
    urls = [server if "://" in server else f"https://{server}" for server in servers]
    return list(dict.fromkeys(urls))


def _servers_in(token: str) -> list[str]:
    try:
        return json.loads(base64.urlsafe_b64decode(token.removeprefix("blx4.") + "=="))["a"]
    except (ValueError, KeyError):
        raise ValueError("no server is known: pass servers, or set BLIXARD_TOKEN") from None
