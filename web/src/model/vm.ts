import { OnHostLoss } from "@api/spec";
import { BootState, DesiredState, HealthState, MigrationState, VMPhase, type VM } from "@api/vm";
import { alertSubjects, isStale } from "../state/standing";
import { bytes, count } from "../text/format";
import { plain } from "../text/plain";

/** The colour of a state. */
export type Tone = (typeof tonesByUrgency)[number];
export const tonesByUrgency = ["bad", "warn", "busy", "good", "idle"] as const;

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
const booting: State = { text: "Booting", tone: "busy" };
const notReady: State = { text: "Not ready", tone: "busy" };
const bootFailed: State = { text: "Boot failed", tone: "bad" };
const degraded: State = { text: "Degraded", tone: "warn" };
const unhealthy: State = { text: "Unhealthy", tone: "bad" };
export const alerted: State = { text: "Needs attention", tone: "warn" };
export const unknown: State = { text: "Unknown", tone: "warn" };

/** The reasons that matter more than the phase. With a disk that hangs, for example, the phase stays RUNNING. */
const reasons = new Map<string, State>([
  ["Suspended", { text: "Suspended", tone: "warn" }],
  ["DiskHung", { text: "Disk hangs", tone: "bad" }],
  ["DiskFull", { text: "Disk full", tone: "bad" }],
  ["DiskMissing", { text: "Disk missing", tone: "bad" }],
  ["ShareMissing", { text: "Share missing", tone: "bad" }],
  ["BootOverdue", { text: "Boot overdue", tone: "bad" }],
  ["HostShutdown", { text: "Host shut down", tone: "bad" }],
  ["RestoreUnconfirmed", { text: "Held back", tone: "bad" }],
  ["DisksSearched", { text: "Waits for disks", tone: "bad" }],
  ["DisksRestoring", { text: "Restoring", tone: "busy" }],
]);

export const vmStates = [
  ...phases.values(),
  ...reasons.values(),
  moving,
  booting,
  notReady,
  bootFailed,
  degraded,
  unhealthy,
  alerted,
  unknown,
];

/** Reports whether something outside of its program holds a VM up. Its message then has the next step. */
export const isHeldUp = (vm: VM) => reasons.has(vm.status?.reason ?? "");

/** Returns one of vmStates. */
export function vmState(vm: VM): State {
  if (isStale.value) return unknown;

  const state = reportedState(vm);
  return state.tone === "good" && hasAlert(vm) ? alerted : state;
}

/** Reports whether an alert fires for a VM, or for one of its containers, volumes or disks. */
export function hasAlert({ name, status, containers }: VM) {
  const subjects = alertSubjects.value;
  if (!subjects.size) return false;

  return [
    `vm/${name}`,
    ...containers.map((container) => `vm/${container.name}`),
    ...(status?.volumes.map(({ volume }) => `volume/${volume}`) ?? []),
    ...(status?.disks.map((disk) => `volume/${name}/${disk.name}`) ?? []),
  ].some((subject) => subjects.has(subject));
}

function reportedState(vm: VM): State {
  const ofReason = reasons.get(vm.status?.reason ?? "");
  if (ofReason) return ofReason;

  const ofGuest = isRunning(vm) ? guestState(vm) : undefined;
  if (ofGuest?.tone === "bad") return ofGuest;
  if (isMoving(vm) && !isUnreachable(vm)) return moving;
  return ofGuest ?? phases.get(vm.status?.phase ?? 0) ?? unknown;
}

/** Returns why a VM whose hypervisor runs is not green. */
function guestState({ status }: VM) {
  if (status?.boot?.state === BootState.FAILED) return bootFailed;
  if (status?.health === HealthState.UNHEALTHY) return unhealthy;
  if (status?.starting) return status.reason === "Booting" ? booting : notReady;
  if (status?.boot?.failedUnits.length || status?.boot?.missingAddresses.length) return degraded;
  return undefined;
}

/** Returns the result of the health check of a running VM. */
export function healthOf(vm: VM) {
  if (!isRunning(vm)) return "";
  if (isStale.value) return unknown.text;
  switch (vm.status?.health) {
    case HealthState.HEALTHY:
      return "Healthy";
    case HealthState.UNHEALTHY:
      return "Unhealthy";
    case HealthState.UNKNOWN:
      return "No result yet";
    default:
      return "No check";
  }
}

/** Computes a value once for each version of a VM. */
export function cached<T>(compute: (vm: VM) => T) {
  const values = new WeakMap<VM, T>();
  return (vm: VM) => values.get(vm) ?? values.set(vm, compute(vm)).get(vm)!;
}

export const isRunning = (vm: VM) => vm.status?.phase === VMPhase.VM_PHASE_RUNNING;
/** Reports whether a VM does its work. One with failed units may still serve. */
export const isUp = (vm: VM) => isRunning(vm) && !isHeldUp(vm) && [undefined, degraded].includes(guestState(vm));
export const hasGuest = (vm: VM) => isRunning(vm) || vm.status?.phase === VMPhase.VM_PHASE_PAUSED;
export const hasFailed = (vm: VM) => vm.status?.phase === VMPhase.VM_PHASE_FAILED;
export const isUnreachable = (vm: VM) => vm.status?.phase === VMPhase.VM_PHASE_UNREACHABLE;

/** Reports whether a VM was neither stopped nor deleted, and has not ended permanently. */
export const shouldRun = (vm: VM) =>
  [DesiredState.RUNNING, DesiredState.PAUSED].includes(vm.desiredState) && !vm.status?.finished;

/** Returns the service of a VM without its project, or else the name of the VM. */
export const serviceOf = (vm: VM) => vm.spec?.service.split("/").at(-1) || vm.name;

export const isPod = (vm: VM) => vm.containers.length > 0;
export const isContainer = (vm: VM) => vm.name.includes("/");
/** Returns the name of a VM, or that of the pod of a container. */
export const vmNameOf = (vm: VM) => vm.name.replace(/\/.*/, "");
/** Returns the containers of a pod, or else the VM itself. */
export const membersOf = (vm: VM) => (isPod(vm) ? vm.containers : [vm]);

const { UNSPECIFIED, PREPARING, SENDING, HANDED_OVER, LEAVING, DONE, FAILED } = MigrationState;
const moveState = (vm: VM) => vm.status?.migration?.state ?? UNSPECIFIED;

export const isMoving = (vm: VM) => [PREPARING, SENDING, HANDED_OVER, LEAVING].includes(moveState(vm));
/** Reports whether both hosts have cleaned up after the last move. */
export const canMove = (vm: VM) => [UNSPECIFIED, DONE, FAILED].includes(moveState(vm));
export const canCancelMove = (vm: VM) =>
  isMoving(vm) && moveState(vm) !== (vm.status?.migration?.offline ? LEAVING : HANDED_OVER);
/** Reports whether the cluster accepts another spec now. */
export const canChange = (vm: VM) =>
  vm.desiredState !== DesiredState.DELETED && !isMoving(vm) && !vm.status?.restoreSnapshot;

export const isNixOS = (vm: VM) => vm.spec?.source.case === "nixos" || vm.spec?.source.case === "flake";
export const hostOf = (vm: VM) => vm.status?.node ?? "";
/** Returns the memory that the user has asked for. The host reserves more for the kernel of a container image. */
export const memoryOf = (vm: VM) => Number(vm.spec?.memoryBytes || vm.effectiveSpec?.memoryBytes || 0);

/** Returns the vCPUs and the memory. A container may have no limit of its own for either. */
export function sizeOf(vm: VM) {
  const vcpus = vm.effectiveSpec?.vcpus;
  const limits = [vcpus && count(vcpus, "vCPU"), memoryOf(vm) && bytes(memoryOf(vm))];
  return limits.filter(Boolean).join(", ");
}

/** Reports whether a VM gets new disks when it starts on another host. */
export const leavesDisks = (vm: VM) =>
  vm.effectiveSpec?.onHostLoss === OnHostLoss.REPLACE && !!vm.status?.disks.some((disk) => !disk.replication);

/** Reports whether a VM has own disks besides the writable layer of a container image. */
export const hasDataDisks = (vm: VM) => !!vm.status?.disks.some((disk) => disk.name !== "writable-layer");

/** Returns what a VM runs, in a few words. */
export function sourceOf({ spec }: VM) {
  const source = spec?.source;
  switch (source?.case) {
    case "image":
      return plain(source.value.reference);
    case "pod":
      return `Pod of ${source.value.containers.map((container) => container.name).join(", ")}`;
    case "process":
      return plain(source.value.argv.join(" "));
    case "flake":
      return source.value.ref ? plain(source.value.ref) : "NixOS flake";
    case "nixos":
      return "NixOS";
    default:
      return "Kernel and disks";
  }
}
