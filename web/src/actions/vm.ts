import { Role } from "@api/access";
import { DesiredState, type VM } from "@api/vm";
import { api } from "../api/client";
import { lacksData } from "../incident/outlook";
import { takesVMs } from "../model/node";
import {
  canCancelMove,
  canChange,
  canMove,
  hasGuest,
  hostOf,
  isContainer,
  isMoving,
  isNixOS,
  isPod,
  isRunning,
  isUnreachable,
  memoryOf,
  shouldRun,
} from "../model/vm";
import { nodes } from "../state/cluster";
import { editorOf } from "../state/guards";
import { vmURL } from "../state/route";
import { MiB } from "../text/format";
import { flag } from "../text/shell";
import { action, identity, type Action, type Field } from "./action";
import { trashForecast } from "./trash";

const restartField: Field = { label: "Restart the VM now", type: "checkbox" };

/** Returns the actions that fit the state of a VM. */
export function vmActions(vm: VM) {
  if (vm.desiredState === DesiredState.DELETED) return [];

  // A stop or a deletion also keeps the VM from starting elsewhere. All else needs its host.
  if (isUnreachable(vm)) return isContainer(vm) ? [] : [shouldRun(vm) && stop(vm), remove(vm)];

  const powerActions = shouldRun(vm)
    ? [
        stop(vm),
        !!hostOf(vm) &&
          power(vm, "Restart", api.vm.restartVM, "It shuts down, and starts on the same host with its newest spec."),
      ]
    : [!lacksData(vm) && power(vm, "Start", api.vm.startVM, "It starts with its newest spec.")];
  if (isContainer(vm)) return powerActions;
  if (isMoving(vm)) return [shouldRun(vm) && stop(vm), canCancelMove(vm) && cancelMove(vm), remove(vm)];

  const isPaused = vm.desiredState === DesiredState.PAUSED;
  const canPause = isRunning(vm) && vm.desiredState === DesiredState.RUNNING;
  const hasSomethingToMove = shouldRun(vm) ? !!hostOf(vm) : !!vm.status?.disks.length;
  return [
    ...powerActions,
    canPause && power(vm, "Pause", api.vm.pauseVM, "The guest stops running, and keeps its memory."),
    isPaused && power(vm, "Resume", api.vm.resumeVM, "The guest continues where it was paused."),
    hasSomethingToMove && canMove(vm) && otherHosts(vm).length > 0 && move(vm),
    canChange(vm) && !isPod(vm) && resize(vm),
    canChange(vm) && isNixOS(vm) && rebuild(vm),
    remove(vm),
  ];
}

const power = (vm: VM, verb: string, call: (request: { name: string }) => Promise<VM>, effect: string) =>
  action({
    verb,
    object: vm.name,
    role: Role.OPERATOR,
    effect,
    command: () => ["vm", verb.toLowerCase(), vm.name],
    run: () => call(identity(vm)),
  });

function stop(vm: VM): Action {
  const usual = action({
    verb: "Stop",
    object: vm.name,
    role: Role.OPERATOR,
    effect: isContainer(vm)
      ? "The container stops. The others of its pod continue."
      : "The VM shuts down. Its disks are kept.",
    fields: { kill: { label: "Kill the VM, without time to shut down", type: "checkbox" } },
    command: ({ kill }) => (kill ? ["kill", vm.name] : ["vm", "stop", vm.name]),
    run: ({ kill }) => api.vm.stopVM({ ...identity(vm), stopGrace: kill ? {} : undefined }),
  });
  if (!vm.spec?.deleteAfterEnd) return usual;
  const role = editorOf(vm) === Role.ADMIN ? Role.ADMIN : usual.role;
  return {
    ...usual,
    role,
    destroys: vm.name,
    effect: "This VM is deleted with its disks and unnamed volumes when it stops.",
  };
}

const otherHosts = (vm: VM) =>
  nodes.value.filter((node) => takesVMs(node) && node.name !== hostOf(vm)).map((node) => node.name);

const move = (vm: VM) =>
  action({
    verb: "Move",
    object: vm.name,
    role: Role.OPERATOR,
    effect: "The VM moves to another host while it runs, unless you stop it for the move.",
    fields: {
      to: {
        label: "Target",
        placeholder: "The emptiest host",
        options: otherHosts(vm),
      },
      offline: {
        label: "Stop the VM, and start it on the target",
        type: "checkbox",
        initial: hasGuest(vm) ? "" : "on",
      },
    },
    command: ({ to, offline }) => ["vm", "migrate", vm.name, ...flag("--to", to), ...flag("--offline", !!offline)],
    plan: ({ to, offline }, options) =>
      api.vm.migrateVM({ ...identity(vm), node: to, offline: !!offline, validateOnly: true }, options),
    run: ({ to, offline }) => api.vm.migrateVM({ ...identity(vm), node: to, offline: !!offline }),
  });

const cancelMove = (vm: VM) =>
  action({
    verb: "Cancel move",
    object: `of ${vm.name}`,
    role: Role.OPERATOR,
    effect: "The VM stays on its host, unless the guest has already left.",
    command: () => ["vm", "migrate", vm.name, "--cancel"],
    run: () => api.vm.cancelVMMigration({ ...identity(vm), migrationId: vm.status?.migration?.id }),
  });

function resize(vm: VM) {
  const requestFor = ({ memory, cpus, restart }: Record<"memory" | "cpus" | "restart", string>) => ({
    ...identity(vm),
    spec: { memoryBytes: BigInt(memory) * MiB, vcpus: Number(cpus) },
    updateMask: ["spec.memory_bytes", "spec.vcpus"],
    restart: !!restart,
  });

  return action({
    verb: "Resize",
    object: vm.name,
    role: editorOf(vm),
    effect: "Memory changes at once, up to the amount at the last start. All else takes effect at the next start.",
    fields: {
      memory: { label: "Memory in MiB", type: "number", initial: String(memoryOf(vm) / Number(MiB)) },
      cpus: { label: "vCPUs", type: "number", initial: String(vm.effectiveSpec?.vcpus) },
      restart: restartField,
    },
    command: ({ memory, cpus, restart }) => [
      "vm",
      "update",
      vm.name,
      "--memory",
      `${memory}MiB`,
      "--cpus",
      cpus,
      ...flag("--now", !!restart),
    ],
    plan: (values, options) => api.vm.updateVM({ ...requestFor(values), validateOnly: true }, options),
    run: (values) => api.vm.updateVM(requestFor(values)),
  });
}

const rebuild = (vm: VM) =>
  action({
    verb: "Rebuild",
    object: vm.name,
    role: Role.ADMIN,
    effect: "The host builds the system again, from the newest version of all inputs.",
    fields: { restart: { label: "Restart the VM with the new build", type: "checkbox" } },
    command: ({ restart }) => ["vm", "build", vm.name, "--refresh", ...flag("--now", !!restart)],
    run: ({ restart }) => api.vm.buildVM({ ...identity(vm), refresh: true, restart: !!restart }),
  });

export const rollBack = (vm: VM, generation: number, changesWritableLayer: boolean) =>
  action({
    verb: "Roll back",
    object: `${vm.name} to generation ${generation}`,
    name: vm.name,
    role: editorOf(vm),
    effect: "The earlier spec takes effect at the next start.",
    risk: () =>
      changesWritableLayer
        ? "That generation does not use the current writable layer. The files in this layer will not be visible."
        : "",
    fields: { restart: restartField },
    command: ({ restart }) => ["vm", "rollback", vm.name, "--to", String(generation), ...flag("--now", !!restart)],
    run: ({ restart }) => api.vm.rollbackVM({ ...identity(vm), generation, restart: !!restart }),
  });

const remove = (vm: VM) =>
  action({
    verb: "Delete",
    object: vm.name,
    role: editorOf(vm),
    effect: vm.spec?.deleteAfterEnd
      ? "The VM is deleted, with its disks and its unnamed volumes."
      : "The VM is deleted, with its disks. Volumes are kept.",
    ...trashForecast({ vms: [vm.name] }),
    destroys: vm.name,
    command: () => ["vm", "delete", vm.name],
    async run() {
      await api.vm.deleteVM(identity(vm));
      if (`${location.hash}/`.startsWith(`${vmURL(vm.name)}/`)) location.replace("#/");
    },
  });
