"""Tests against a real cluster, which TestPythonClient in cmd/blixard/e2e starts."""

import hashlib
import unittest
from unittest import mock

from connectrpc.errors import ConnectError
from protobuf import Oneof

from blixard import Client, reason_of
from blixard.v1.image_connect import ImageServiceClientSync
from blixard.v1.image_pb import UploadImageHeader, UploadImageRequest
from blixard.v1.spec_pb import Process, VMSpec
from blixard.v1.vm_connect import VMServiceClientSync
from blixard.v1.vm_pb import CreateVMRequest, GetVMRequest
from blixard.v1.watch_pb import Kind

FUTURE_REVISION = 10**9  # as a client may know one after a restore


class ClientTest(unittest.TestCase):
    def setUp(self):
        self.client = Client()
        self.vms = self.client.service(VMServiceClientSync)
        self.labels = {"test": self._testMethodName}

    def create(self):
        spec = VMSpec(source=Oneof("process", Process(argv=["/bin/sleep", "60"])))
        return self.vms.create_vm(CreateVMRequest(name_prefix="python-", labels=self.labels, spec=spec))

    def names(self):
        _, vms = next(self.client.follow(Kind.VM, self.labels))
        return [vm.name for vm in vms]

    def lose_answer_to_next_create(self):
        servers = self.client._servers
        http = servers._http

        def execute(request):
            response = http.execute_sync(request)
            if not request.url.endswith("/CreateVM"):
                return response
            servers._http = http
            raise ConnectionResetError

        servers._http = mock.Mock(execute_sync=execute)

    def test_error_has_reason(self):
        with self.assertRaises(ConnectError) as caught:
            self.vms.get_vm(GetVMRequest(name="missing"))
        self.assertEqual(reason_of(caught.exception), "NotFound")

    def test_repeated_change_is_executed_once(self):
        self.lose_answer_to_next_create()
        vm = self.create()
        self.assertEqual(self.names(), [vm.name])

    def test_expired_id_is_renewed(self):
        self.client._servers.revision = FUTURE_REVISION
        vm = self.create()
        self.assertEqual(self.names(), [vm.name])

    def test_id_is_not_renewed_after_a_lost_answer(self):
        self.client._servers.revision = FUTURE_REVISION
        self.lose_answer_to_next_create()
        with self.assertRaises(ConnectError) as caught:
            self.create()
        self.assertEqual(reason_of(caught.exception), "RequestIdExpired")

    def test_stream_reaches_the_server(self):
        data = b"an image"
        header = UploadImageHeader(digest=hashlib.sha256(data).hexdigest(), size_bytes=len(data))
        parts = [UploadImageRequest(part=Oneof("header", header)), UploadImageRequest(part=Oneof("data", data))]
        image = self.client.service(ImageServiceClientSync).upload_image(iter(parts))
        self.assertEqual(image.uid, header.digest)


if __name__ == "__main__":
    unittest.main()
