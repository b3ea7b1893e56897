"""Keep a number of VMs with a label alive: controller.py SERVER,SERVER APP COUNT"""

import sys

from protobuf import Oneof

from blixard import Client
from blixard.v1.spec_pb import OnHostLoss, Process, VMSpec
from blixard.v1.vm_connect import VMServiceClientSync
from blixard.v1.vm_pb import CreateVMRequest, DesiredState
from blixard.v1.watch_pb import Kind

servers, app, count = sys.argv[1:]
client = Client(servers.split(","))
service = client.service(VMServiceClientSync)

labels = {"app": app}
spec = VMSpec(source=Oneof("process", Process(argv=["/bin/sleep", "infinity"])), on_host_loss=OnHostLoss.REPLACE)

newest = 0  # the revision of the last change
for revision, vms in client.follow(Kind.VM, labels):
    if revision < newest:
        continue

    alive = [vm for vm in vms if vm.desired_state != DesiredState.DELETED]
    for _ in range(int(count) - len(alive)):
        newest = service.create_vm(CreateVMRequest(name_prefix=app + "-", labels=labels, spec=spec)).revision
