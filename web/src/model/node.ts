import { NodePhase, type Node } from "@api/node";
import { isStale } from "../state/standing";
import { codeText, enumText, time } from "../text/format";
import { unknown, type State } from "./vm";

export const isAbsent = ({ status }: Node) =>
  status?.phase === NodePhase.UNREACHABLE || status?.phase === NodePhase.LOST;

export const isRemoved = ({ status }: Node) => status?.reason === "Removed";
export const wasShutDown = ({ status }: Node) => status?.reason === "ShutDown";
export const isConfirmedOff = ({ status }: Node) => status?.reason === "MachineOff";
/** Reports whether a node counts as absent although its machine responds. */
export const lacksLease = ({ status }: Node) => status?.reason === "NoLease";

export function canConfirmOff(node: Node) {
  const isSilentHost = !!node.status?.host && !!node.status.unreachableSince;
  return isSilentHost && !isConfirmedOff(node) && !lacksLease(node);
}

export const takesVMs = ({ status }: Node) => !!status?.host && !status.message;

export function describeAbsence(node: Node) {
  const { name, status } = node;
  if (isRemoved(node)) return `${name} was removed as lost`;
  if (isConfirmedOff(node)) return `${name} is off, as an admin has confirmed`;
  if (lacksLease(node)) return `${name} responds, but may not run VMs`;
  if (wasShutDown(node)) return `${name} was shut down`;
  if (!status?.unreachableSince) return `${name} does not respond`;
  return `${name} has not responded since ${time(status.unreachableSince)}`;
}

export function nodeState(node: Node): State {
  if (isStale.value) return unknown;
  if (isConfirmedOff(node)) return { text: "Off", tone: "bad" };

  const { spec, status } = node;
  const phase = status?.phase;
  if (phase !== NodePhase.READY)
    return { text: enumText(NodePhase, phase), tone: phase === NodePhase.LOST ? "bad" : "warn" };
  if (status?.drain) return status.drain.done ? { text: "Drained", tone: "idle" } : { text: "Draining", tone: "busy" };
  if (spec?.cordoned) return { text: "Cordoned", tone: "idle" };
  return status?.reason ? { text: codeText(status.reason), tone: "warn" } : { text: "Ready", tone: "good" };
}

/** Returns the part of a node in the quorum. */
export function nodeRole({ name, status }: Node, leader?: string) {
  if (!status?.server) return "host";
  const leads = name === leader && status.phase === NodePhase.READY;
  if (leads && !isStale.value) return "leader";
  return status.voter ? "server" : "standby";
}
