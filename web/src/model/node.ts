import { NodePhase, type Node } from "@api/node";
import { enumText } from "../text/format";
import type { State } from "./vm";

export const isAbsent = ({ status }: Node) =>
  status?.phase === NodePhase.UNREACHABLE || status?.phase === NodePhase.LOST;

export function nodeState({ spec, status }: Node): State {
  const phase = status?.phase;
  if (phase !== NodePhase.READY)
    return { text: enumText(NodePhase, phase), tone: phase === NodePhase.LOST ? "bad" : "warn" };
  if (status?.drain) return status.drain.done ? { text: "Drained", tone: "idle" } : { text: "Draining", tone: "busy" };
  if (spec?.cordoned) return { text: "Cordoned", tone: "idle" };
  return status?.reason ? { text: status.reason, tone: "warn" } : { text: "Ready", tone: "good" };
}

/** Returns the part of a node in the quorum. */
export function nodeRole({ name, status }: Node, leader?: string) {
  if (!status?.server) return "host";
  if (name === leader && status.phase === NodePhase.READY) return "leader";
  return status.voter ? "server" : "standby";
}
