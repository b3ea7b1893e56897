// Which VMs only admins may change or enter. The rule depends on settings, networks and earlier specs, so the cluster decides.
import { Role } from "@api/access";
import type { VM } from "@api/vm";
import { computed, signal } from "@preact/signals";
import { api } from "../api/client";
import { isNixOS, vmNameOf } from "../model/vm";
import { vms } from "./cluster";
import { useQuery } from "./query";
import { user } from "./status";

/** The limit of one call of PlanVMs. */
const maxChanges = 4096;
const pauseMs = 5000;

/** The names of the VMs in the present view whose change the cluster denies to the user. */
const denied = signal(new Set<string>());

/** Asks the cluster about the VMs of a view, for editorOf. Admins may change all VMs, and lower roles may not ask. */
export function useGuards(vmNames: string[]) {
  const names = user.value?.role === Role.EDITOR ? [...new Set(vmNames)].slice(0, maxChanges) : [];
  useQuery(
    async (options) => {
      if (!names.length) return;

      // An empty update can only be refused because of the VM itself.
      const changes = names.map((name) => ({ request: { case: "update" as const, value: { name } } }));
      const { outcomes } = await api.vm.planVMs({ changes }, options);
      denied.value = new Set(names.filter((_, i) => outcomes[i]?.refusal?.reason === "PermissionDenied"));
    },
    names.join(),
    pauseMs,
  );
}

/** Returns the role that may change or enter a VM. Projects and access to the host are known without useGuards. */
export function editorOf(vm: VM) {
  if (vm.project || denied.value.has(vmNameOf(vm))) return Role.ADMIN;

  const runsOnHost = vm.spec?.source.case === "process" || isNixOS(vm);
  const usesHost = [vm, ...vm.containers].some(({ spec }) => spec?.shares.length || spec?.devices.length);
  return runsOnHost || usesHost ? Role.ADMIN : Role.EDITOR;
}

const guarded = computed(() => new Set(vms.value.filter((vm) => editorOf(vm) === Role.ADMIN).map((vm) => vm.name)));

/** Returns the role that may change something that these VMs use. */
export const editorOfUsers = (names: string[]) =>
  names.some((name) => guarded.value.has(name)) ? Role.ADMIN : Role.EDITOR;
