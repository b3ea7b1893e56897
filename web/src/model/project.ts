import { DesiredState, type VM } from "@api/vm";
import { isStale } from "../state/standing";
import { hasAlert, hasFailed, isUp, membersOf, unknown, vmState, type State } from "./vm";

/** Reports whether a VM has ended by itself without a failure, as a job does. */
export const hasCompleted = (vm: VM) => !!vm.status?.finished && !hasFailed(vm);

/** Returns how many of some VMs or containers are up, such as "2 of 3 up". Completed jobs don't count. */
export function groupState(vms: VM[]): State {
  if (isStale.value) return unknown;

  const members = vms.flatMap(membersOf).filter((vm) => !hasCompleted(vm));
  if (!members.length) return { text: "Completed", tone: "idle" };
  if (members.every((vm) => vm.desiredState === DesiredState.STOPPED)) return { text: "Stopped", tone: "idle" };

  const others = members.filter((vm) => !isUp(vm));
  const text = `${members.length - others.length} of ${members.length} up`;
  if (!others.length) return { text, tone: vms.some(hasAlert) ? "warn" : "good" };
  if (others.every((vm) => vmState(vm).tone === "busy")) return { text, tone: "busy" };
  return { text, tone: others.length === members.length ? "bad" : "warn" };
}
