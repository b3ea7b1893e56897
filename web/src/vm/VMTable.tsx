import type { VM } from "@api/vm";
import {
  cached,
  hasGuest,
  hostOf,
  isContainer,
  memoryOf,
  sizeOf,
  sourceOf,
  tonesByUrgency,
  vmState,
} from "../model/vm";
import { Badge } from "../ui/Badge";
import { hostLink, projectLink, vmLink } from "../ui/links";
import { Table } from "../ui/Table";
import { usageColumns, useUsage } from "../usage/present";

/** Returns a key that puts web-2 before web-10. For thousands of rows, a collator would be too slow. */
const naturalKey = (name: string) => name.toLowerCase().replace(/\d+/g, (digits) => digits.padStart(8, "0"));

const nameKey = cached((vm) => naturalKey(vm.name));
const hostKey = cached((vm) => naturalKey(hostOf(vm)));
const stateKey = cached((vm) => `${tonesByUrgency.indexOf(vmState(vm).tone)} ${vmState(vm).text}`);

/** VMs or containers with their real use, in the order that the user chooses. */
export function VMTable({ label = "VMs", vms, onOneHost }: { label?: string; vms: VM[]; onOneHost?: boolean }) {
  const usage = useUsage(vms);
  return (
    <>
      <Table
        label={label}
        rows={vms}
        keyOf={(vm) => vm.name}
        empty="No VMs."
        wide="Runs"
        columns={{
          Name: (vm) => vmLink(vm.name),
          State: (vm) => <Badge {...vmState(vm)} />,
          Project: (vm) => (isContainer(vm) ? "" : projectLink(vm.project)),
          Host: (vm) => (onOneHost ? "" : hostLink(hostOf(vm))),
          ...usageColumns(usage),
          Size: sizeOf,
          Runs: (vm) => <span class="muted one-line">{sourceOf(vm)}</span>,
        }}
        sortKeys={{
          Name: nameKey,
          State: stateKey,
          Project: (vm) => vm.project,
          Host: hostKey,
          "CPU used": (vm) => usage.cpuOf(vm) ?? -1,
          "Memory used": (vm) => usage.usedMemoryOf(vm) ?? -1,
          Size: memoryOf,
        }}
      />
      {vms.some((vm) => hasGuest(vm) && !isContainer(vm)) && (
        <small>
          100% is one busy CPU. The used memory includes the kernel and the hypervisor, so it can exceed the size.
        </small>
      )}
    </>
  );
}
