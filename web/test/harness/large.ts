// A stand-in for the API of a large cluster.
import { AccessService, Role } from "@api/access";
import { ClusterService } from "@api/cluster";
import { GuestService } from "@api/guest";
import { NodePhase, NodeService } from "@api/node";
import { DesiredState, VMPhase, VMSchema } from "@api/vm";
import { WatchService } from "@api/watch";
import { create } from "@bufbuild/protobuf";
import { timestampNow } from "@bufbuild/protobuf/wkt";
import { connectNodeAdapter } from "@connectrpc/connect-node";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { sleep } from "../../src/api/repeat";
import { GiB, MiB } from "../../src/text/format";

export const vmCount = 5000;
const hostCount = 100;
const times = <T>(length: number, make: (i: number) => T) => Array.from({ length }, (_, i) => make(i));

const node = (i: number) => ({
  name: `host-${i}`,
  uid: `${i}`,
  status: {
    phase: NodePhase.READY,
    host: true,
    server: i < 5,
    voter: i < 5,
    capacity: { memoryBytes: 64n * GiB },
    allocated: { memoryBytes: 38n * GiB },
  },
});

function vm(i: number, phase = VMPhase.VM_PHASE_RUNNING, host = i) {
  const memoryBytes = (i % 13 === 0 ? 2048n : i % 3 === 0 ? 1024n : 512n) * MiB;
  const file = { digest: "ab".repeat(32), sizeBytes: GiB };
  const program = { argv: ["nginx", "-g", "daemon off;"], env: { PATH: "/usr/bin:/bin", LANG: "C.UTF-8" } };
  const boot = {
    kernel: file,
    initrd: file,
    program,
    disks: [{ name: "root", source: file }, { name: "writable-layer" }],
  };
  return create(VMSchema, {
    name: `vm-${i}`,
    uid: `${i}`,
    createTime: timestampNow(),
    labels: { app: `app-${i % 40}`, team: `team-${i % 7}` },
    desiredState: DesiredState.RUNNING,
    project: `project-${i % 30}`,
    spec: { memoryBytes, source: { case: "image", value: { reference: "nginx:1.29" } } },
    effectiveSpec: { memoryBytes, vcpus: 1, source: { case: "boot", value: boot } },
    status: {
      phase,
      node: `host-${host % hostCount}`,
      changeTime: timestampNow(),
      interfaces: [{ network: "default", address: `10.1.${i >> 8}.${i & 255}` }],
    },
  });
}

const stats = (i: number) => ({
  name: `vm-${i}`,
  cpuMillis: Math.floor(1000 * Math.random()),
  memoryUsedBytes: BigInt(100 + (i % 400)) * MiB,
});

/** Sends ten steps a second. In each, five VMs begin to start, one of them on another host, and five earlier ones run. */
async function* watch() {
  for (let first = 0; first < vmCount; first += 100) yield { vms: times(100, (i) => vm(first + i)) };
  yield { revision: 1n, nodes: times(hostCount, node) };
  const began = Date.now();
  const change = (step: number, phase: VMPhase) =>
    times(5, (k) => {
      const i = ((5 * step + k) * 1237) % vmCount;
      return vm(i, phase, k ? i : i + step);
    });
  for (let step = 1; ; step++) {
    await sleep(Math.max(0, began + 100 * step - Date.now()));
    const revision = BigInt(1 + step);
    const vms = [...change(step + 10, VMPhase.VM_PHASE_STARTING), ...change(step, VMPhase.VM_PHASE_RUNNING)];
    const events = vms.map(({ name, status }) => ({
      revision,
      time: timestampNow(),
      type: "VMPlaced",
      vm: name,
      node: status?.node,
      message: `${name} has changed`,
    }));
    yield { revision, vms, events };
  }
}

export async function startLargeCluster() {
  const dir = mkdtempSync(`${tmpdir()}/blixard-web-`);
  const rehearsal = "Rehearsal: after the loss of any one node, all VMs run again.";
  const status = { quorum: true, leader: "host-0", rehearsal, nodes: times(hostCount, node) };
  const handler = connectNodeAdapter({
    routes: (router) =>
      router
        .service(WatchService, { watch })
        .service(AccessService, { checkAccess: () => ({ principal: "ann", role: Role.ADMIN }) })
        .service(ClusterService, { getCluster: () => ({ status }) })
        .service(NodeService, { listNodes: () => ({ nodes: status.nodes }) })
        .service(GuestService, { listVMStats: () => ({ vms: times(vmCount, stats) }) }),
  });
  const server = createServer(handler).listen(`${dir}/api`);
  await once(server, "listening");
  return {
    env: { BLIXARD_SERVER: `unix://${dir}/api` },
    stop: () => server.close(() => rmSync(dir, { recursive: true })),
  };
}
