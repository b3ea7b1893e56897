"""A client for Blixard clusters.

    from blixard import Client
    from blixard.v1.vm_connect import VMServiceClientSync
    from blixard.v1.vm_pb import ListVMsRequest

    vms = Client().service(VMServiceClientSync)
    for vm in vms.list_v_ms(ListVMsRequest()).vms:
        print(vm.name, vm.status.phase)

Connect generates blixard.v1 and makes the calls. This module adds what a cluster of several
servers needs: it finds a server that responds, repeats calls, and continues watches.
"""

import os
import secrets
import time
from collections.abc import Iterator
from typing import TypeVar

from connectrpc.client import ConnectClientSync
from connectrpc.code import Code
from connectrpc.errors import ConnectError
from pyqwest import SyncClient

from ._servers import Servers
from .v1.cluster_connect import ClusterServiceClientSync
from .v1.cluster_pb import GetRevisionRequest
from .v1.error_pb import Error
from .v1.watch_connect import WatchServiceClientSync
from .v1.watch_pb import Kind, WatchRequest, WatchResponse

Service = TypeVar("Service", bound=ConnectClientSync)


def reason_of(error: ConnectError) -> str:
    """Return the stable word for an error of the cluster, such as Conflict. Other errors have none."""
    for detail in error.details:
        if ours := detail.value(Error):
            return ours.reason
    return ""


def _is_refusal(error: ConnectError) -> bool:
    """Report whether another server would return the same error."""
    if error.code == Code.UNAVAILABLE:
        return False
    if reason_of(error):
        return True
    return error.code not in (Code.UNKNOWN, Code.CANCELED, Code.DEADLINE_EXCEEDED)


class Client:
    """Client calls the servers of a cluster.

    A unary call that gets no answer is repeated at the next server, until timeout seconds or its own
    timeout_ms have passed. Changes have a request id, so the cluster executes a repeated one once.

    servers are HOST:PORT, or URLs (default: those in the token). token is an API token
    (default: BLIXARD_TOKEN), and ca_file has the cluster's CA (default: SSL_CERT_FILE).
    """

    def __init__(self, servers: list[str] | None = None, *, timeout: float = 30, token: str = "", ca_file: str = ""):
        token = token or os.environ.get("BLIXARD_TOKEN", "")
        ca_file = ca_file or os.environ.get("SSL_CERT_FILE", "")
        self._servers = Servers(servers or [], token.strip(), ca_file, timeout)
        self._timeout = timeout

    def service(self, generated: type[Service]) -> Service:
        """Return the calls of a service, such as VMServiceClientSync of blixard.v1.vm_connect."""
        return generated(Servers.URL, http_client=SyncClient(self._servers), interceptors=[self], send_compression=None)

    def follow(self, kind: Kind, labels: dict[str, str] | None = None) -> Iterator[tuple[int, list]]:
        """Yield all resources of a kind, and again after each change, with the revision.

        After a change of your own, ignore lists with a lower revision than its answer.
        """
        field = kind.name.lower() + "s"  # of WatchResponse
        while True:
            by_uid = {}
            try:
                for part in self.watch([kind], labels=labels):
                    for removal in part.removed:
                        by_uid.pop(removal.uid, None)
                    for resource in getattr(part, field):
                        by_uid[resource.uid] = resource
                    if part.revision:
                        yield part.revision, list(by_uid.values())
            except ConnectError as error:
                if reason_of(error) != "Compacted":
                    raise

    def watch(self, kinds: list[Kind], revision: int = 0, labels: dict[str, str] | None = None) -> Iterator[WatchResponse]:
        """Yield what changed after a revision, and then every later change.

        After a break, the watch continues at another server. An error with the reason Compacted means: list again.
        """
        watches = self.service(WatchServiceClientSync)
        while True:
            server = self._servers.current

            # Only the last part of a step has a revision. The next server repeats an incomplete step.
            step = []
            try:
                for part in watches.watch(WatchRequest(kinds=kinds, revision=revision, labels=labels)):
                    step.append(part)
                    if part.revision:
                        revision = part.revision
                        yield from step
                        step = []
            except ConnectError as error:
                if _is_refusal(error):
                    raise
            self._servers.leave(server)

    def intercept_unary_sync(self, call_next, request, ctx):
        """Repeat a call until a server answers it. Connect calls this method."""
        timeout = self._timeout if ctx.timeout_ms is None else ctx.timeout_ms / 1000
        deadline = time.monotonic() + timeout

        needs_id = getattr(request, "request_id", None) == ""
        if needs_id:
            self._set_request_id(ctx)

        may_be_executed = False
        while True:
            server = self._servers.current
            try:
                return call_next(request, ctx)
            except ConnectError as error:
                if time.monotonic() > deadline:
                    raise

                # With a new id, the cluster would execute the change again if it has executed an earlier attempt.
                can_renew_id = needs_id and not may_be_executed
                if can_renew_id and reason_of(error) == "RequestIdExpired":
                    self._set_request_id(ctx)
                elif _is_refusal(error):
                    raise
                else:
                    may_be_executed = True
            self._servers.leave(server)

    def _set_request_id(self, ctx) -> None:
        revision = self._servers.revision
        if not revision:
            cluster = self.service(ClusterServiceClientSync)
            timeout_ms = None if ctx.timeout_ms is None else int(ctx.timeout_ms)
            revision = cluster.get_revision(GetRevisionRequest(), timeout_ms=timeout_ms).revision
        ctx.request_headers["Blixard-Request-Id"] = f"{revision}-{secrets.token_hex(16)}"
