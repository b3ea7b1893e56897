import { Role } from "@api/access";
import { computed } from "@preact/signals";
import { editorOf } from "../model/vm";
import { vms } from "../state/cluster";

const guarded = computed(() => new Set(vms.value.filter((vm) => editorOf(vm) === Role.ADMIN).map((vm) => vm.name)));

/** Returns the role that may change something that these VMs use. */
export const editorOfUsers = (names: string[]) =>
  names.some((name) => guarded.value.has(name)) ? Role.ADMIN : Role.EDITOR;
