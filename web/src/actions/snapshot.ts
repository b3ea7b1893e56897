import { SnapshotPhase, type Snapshot } from "@api/snapshot";
import type { VM } from "@api/vm";
import { api, requireSameVM } from "../api/client";
import { Refusal } from "../api/problem";
import { canMove, hostOf, isUnreachable } from "../model/vm";
import { findVM } from "../state/cluster";
import { editorOf } from "../state/guards";
import { action, identity } from "./action";

export const takeSnapshot = (vm: VM) =>
  action({
    verb: "Take snapshot",
    object: `of ${vm.name}`,
    role: editorOf(vm),
    effect: "The host saves the memory and the disks. The guest is paused meanwhile.",
    fields: { name: { label: "Name", required: true } },
    command: ({ name }) => ["snapshot", "create", vm.name, name || "NAME"],
    run: ({ name }) => requireSameVM(vm).then(() => api.snapshot.createSnapshot({ vm: vm.name, name })),
  });

export function snapshotActions(vm: VM, snapshot: Snapshot) {
  const common = { object: snapshot.name, role: editorOf(vm) };
  const restore = action({
    ...common,
    verb: "Restore",
    effect: `The VM ${vm.name} returns to this snapshot. All later changes of its disks are lost.`,
    destroys: vm.name,
    command: () => ["snapshot", "restore", snapshot.name],
    run: () => api.snapshot.restoreSnapshot(identity(snapshot)),
  });
  const clone = action({
    ...common,
    verb: "Clone",
    effect: "A new VM boots from the disks of the snapshot.",
    fields: { name: { label: "Name of the new VM", required: true } },
    command: ({ name }) => ["vm", "clone", snapshot.name, name || "NAME"],
    async plan({ name }) {
      if (findVM(name)) throw new Refusal({ message: `a VM named ${name} exists`, advice: "use another name" });
      return name;
    },
    run: ({ name }) => api.snapshot.cloneSnapshot({ ...identity(snapshot), vm: name }),
  });
  const remove = action({
    ...common,
    verb: "Delete",
    effect: "The snapshot is deleted permanently.",
    destroys: snapshot.name,
    command: () => ["snapshot", "delete", snapshot.name],
    run: () => api.snapshot.deleteSnapshot(identity(snapshot)),
  });

  const isReady = snapshot.status?.phase === SnapshotPhase.READY;
  const isBesideItsVM = snapshot.spec?.vmUid === vm.uid && snapshot.status?.node === hostOf(vm);
  const isSettled = canMove(vm) && !isUnreachable(vm);
  return [isReady && clone, isReady && isBesideItsVM && isSettled && restore, remove];
}
