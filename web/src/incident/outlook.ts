// Decides what becomes of the VMs of an absent node. The rules of a failover are not here: the cluster rehearses it.
import { LossOutcome, type Node } from "@api/node";
import { DesiredState, type VM } from "@api/vm";
import { timestampMs } from "@bufbuild/protobuf/wkt";
import { isConfirmedOff } from "../model/node";
import { hasDataDisks, hostOf, membersOf, shouldRun, vmState } from "../model/vm";
import { events } from "../state/cluster";
import { absentNodes, fates } from "../state/nodes";
import { seconds } from "../text/format";

export type Outlook =
  | "restarts"
  | "restartsEmpty"
  /** Another host could run the VM, once a person has confirmed that the machine is off. */
  | "needsConfirmation"
  /** No other host has enough free resources. */
  | "needsRoom"
  /** The VM lacks something else, usually its data. */
  | "needsNode"
  | "unknown";

/** Returns the outlook of a VM that should run on an absent node. */
export function outlookOf(vm: VM): Outlook {
  const fate = fates.value.get(vm.name);
  switch (fate?.outcome) {
    case undefined:
      return "unknown";
    case LossOutcome.RESTARTS:
      return "restarts";
    case LossOutcome.RESTARTS_EMPTY:
      return hasDataDisks(vm) ? "restartsEmpty" : "restarts";
    case LossOutcome.NO_HOST:
      return "needsRoom";
  }

  const responds = (name: string) => !absentNodes.value.some((node) => node.name === name);
  const waitsDespiteCopy = fate?.reason === "Policy" && !!vm.status?.copyNodes.some(responds);
  return waitsDespiteCopy || fate?.reason === "NoLease" ? "needsConfirmation" : "needsNode";
}

/** Returns the VMs that are down because a node is absent. */
export const strandedOn = (node: Node, vms: VM[]) => vms.filter((vm) => hostOf(vm) === node.name && shouldRun(vm));

export function startsByItself(vm: VM) {
  const outlook = outlookOf(vm);
  return outlook === "restarts" || outlook === "restartsEmpty";
}

export const silentSince = ({ status }: Node) => (status?.unreachableSince ? timestampMs(status.unreachableSince) : 0);

/** Returns the earliest time at which a VM starts on another host, in milliseconds. */
export function restartTime(node: Node, vm: VM) {
  const delay = isConfirmedOff(node) ? 0 : seconds(fates.value.get(vm.name)?.delay);
  return silentSince(node) + 1000 * delay;
}

/** Returns the VMs that have left a node since it stopped responding. They may have no host yet. */
export function releasedFrom(node: Node, vms: VM[]) {
  const released = new Set<string>();
  for (const event of events.value) {
    if (event.type !== "VMReleased" || event.node !== node.name) continue;
    if (event.time && timestampMs(event.time) >= silentSince(node)) released.add(event.vmUid);
  }
  return vms.filter((vm) => released.has(vm.uid) && hostOf(vm) !== node.name);
}

export const lacksData = ({ status }: VM) =>
  status?.reason === "DiskMissing" || !!status?.disks.some((disk) => disk.missing);
export const findsNoHost = ({ status }: VM) => status?.reason === "NoHostFits" || status?.reason === "NoHostCan";

/** Reports whether a VM that keeps failing is in its next attempt. */
export const isRetrying = (vm: VM) => (vm.status?.failureCount ?? 0) > 1 && vmState(vm).tone === "busy";

/** Returns the VMs and containers that are down for another reason than an absent node. */
export function brokenOf(vms: VM[]) {
  return vms.filter(isBroken).flatMap((vm) => {
    const members = membersOf(vm).filter(isBroken);
    return members.length ? members : [vm];
  });
}

function isBroken(vm: VM) {
  // The removal of a lost node also stops the VMs whose data it had.
  if (lacksData(vm)) return true;
  if (vm.desiredState !== DesiredState.RUNNING) return false;
  if (findsNoHost(vm) || isRetrying(vm)) return true;

  // The user of 'blixard run' has seen the exit code, but nobody watches the services of a project.
  const isEndedCommand = vm.status?.finished && !vm.project;
  return vmState(vm).tone === "bad" && !isEndedCommand;
}
