// The CPU time and the memory that VMs use now.
import type { VM } from "@api/vm";
import { api } from "../api/client";
import { hasGuest, isContainer } from "../model/vm";
import { useQuery } from "../state/query";
import { bytes, cpuPercent } from "../text/format";

/** With more VMs, the call asks for all of the cluster. */
const maxNames = 200;
const pauseMs = 5000;

/** Returns functions for the use of some VMs or containers. Their result is undefined for one that is not measured. */
export function useUsage(vms: VM[]) {
  const isLarge = vms.length > maxNames;
  const names = isLarge ? [] : vms.map((vm) => vm.name).sort();

  const { data } = useQuery(
    async (options) => {
      if (!vms.length) return undefined;
      const columns = await api.web.listUsage({ names }, options);
      return { ...columns, rowOf: new Map(columns.names.map((name, row) => [name, row])) };
    },
    `${isLarge} ${names}`,
    pauseMs,
  );

  function valueOf(vm: VM, column: "cpuMillis" | "memoryBytes") {
    const value = data?.[column][data.rowOf.get(vm.name) ?? -1];
    return hasGuest(vm) && !Number.isNaN(value) ? value : undefined;
  }
  return { cpuOf: (vm: VM) => valueOf(vm, "cpuMillis"), usedMemoryOf: (vm: VM) => valueOf(vm, "memoryBytes") };
}

/** Returns the columns of a table of VMs that show their use. Hosts measure the CPU only for a whole pod. */
export function usageColumns({ cpuOf, usedMemoryOf }: ReturnType<typeof useUsage>) {
  const cell = (value: number | undefined, format: (value: number) => string, title: string) =>
    value === undefined ? "–" : <span title={title}>{format(value)}</span>;

  return {
    "CPU used": (vm: VM) => (isContainer(vm) ? "" : cell(cpuOf(vm), cpuPercent, "100% is one busy CPU")),
    "Memory used": (vm: VM) => cell(usedMemoryOf(vm), bytes, "For a VM, this includes its kernel and the hypervisor"),
  };
}
