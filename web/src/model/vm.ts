import { Role } from "@api/access";
import { OnHostLoss } from "@api/spec";
import { HealthState, MigrationState, VMPhase, type VM } from "@api/vm";

/** The colour of a state. */
export type Tone = "good" | "busy" | "warn" | "bad" | "idle";

export interface State {
  text: string;
  tone: Tone;
}

const phases = new Map<VMPhase, State>([
  [VMPhase.VM_PHASE_RUNNING, { text: "Running", tone: "good" }],
  [VMPhase.VM_PHASE_PENDING, { text: "Pending", tone: "busy" }],
  [VMPhase.VM_PHASE_BUILDING, { text: "Building", tone: "busy" }],
  [VMPhase.VM_PHASE_STARTING, { text: "Starting", tone: "busy" }],
  [VMPhase.VM_PHASE_STOPPING, { text: "Stopping", tone: "busy" }],
  [VMPhase.VM_PHASE_DELETING, { text: "Deleting", tone: "busy" }],
  [VMPhase.VM_PHASE_PAUSED, { text: "Paused", tone: "idle" }],
  [VMPhase.VM_PHASE_STOPPED, { text: "Stopped", tone: "idle" }],
  [VMPhase.VM_PHASE_UNREACHABLE, { text: "Unreachable", tone: "warn" }],
  [VMPhase.VM_PHASE_FAILED, { text: "Failed", tone: "bad" }],
]);
const moving: State = { text: "Moving", tone: "busy" };
const unhealthy: State = { text: "Unhealthy", tone: "bad" };
const suspended: State = { text: "Suspended", tone: "warn" };
const unknown: State = { text: "Unknown", tone: "warn" };

export const vmStates = [...phases.values(), moving, unhealthy, suspended, unknown];

/** Returns one of vmStates. */
export function vmState(vm: VM): State {
  if (vm.status?.reason === "Suspended") return suspended;
  if (isMoving(vm) && vm.status?.phase !== VMPhase.VM_PHASE_UNREACHABLE) return moving;
  if (isRunning(vm) && vm.status?.health === HealthState.UNHEALTHY) return unhealthy;
  return phases.get(vm.status?.phase ?? 0) ?? unknown;
}

export const isRunning = (vm: VM) => vm.status?.phase === VMPhase.VM_PHASE_RUNNING;

const { UNSPECIFIED, PREPARING, SENDING, HANDED_OVER, LEAVING, DONE, FAILED } = MigrationState;
const moveState = (vm: VM) => vm.status?.migration?.state ?? UNSPECIFIED;

export const isMoving = (vm: VM) => [PREPARING, SENDING, HANDED_OVER, LEAVING].includes(moveState(vm));
/** Reports whether both hosts have cleaned up after the last move. */
export const canMove = (vm: VM) => [UNSPECIFIED, DONE, FAILED].includes(moveState(vm));
export const canCancelMove = (vm: VM) =>
  isMoving(vm) && moveState(vm) !== (vm.status?.migration?.offline ? LEAVING : HANDED_OVER);

export const isNixOS = (vm: VM) => vm.spec?.source.case === "nixos" || vm.spec?.source.case === "flake";
export const hostOf = (vm: VM) => vm.status?.node ?? "";
/** Returns the memory that the user has asked for. The host reserves more for the kernel of a container image. */
export const memoryOf = (vm: VM) => Number(vm.spec?.memoryBytes || vm.effectiveSpec?.memoryBytes || 0);

/** Reports whether a VM gets new disks when it starts on another host. */
export const leavesDisks = (vm: VM) =>
  vm.effectiveSpec?.onHostLoss === OnHostLoss.REPLACE && !!vm.status?.disks.some((disk) => !disk.replication);

/** Returns what a VM runs, in a few words. */
export function sourceOf({ spec }: VM) {
  const source = spec?.source;
  switch (source?.case) {
    case "image":
      return source.value.reference;
    case "process":
      return source.value.argv.join(" ");
    case "flake":
      return source.value.from.case === "ref" ? source.value.from.value : "NixOS flake";
    case "nixos":
      return "NixOS";
    default:
      return "Kernel and disks";
  }
}

/** Returns the role that may change or enter a VM. One in a project or with access to its host needs an admin. */
export function editorOf(vm: VM) {
  if (vm.project) return Role.ADMIN;
  const { source, shares, devices } = vm.spec ?? {};
  return source?.case === "process" || isNixOS(vm) || shares?.length || devices?.length ? Role.ADMIN : Role.EDITOR;
}
