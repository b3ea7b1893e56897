import { computed } from "@preact/signals";
import { vms } from "../state/cluster";
import { membersOf } from "./vm";

const titlesOfUnnamed = computed(() => {
  const titles = new Map<string, string>();
  for (const vm of vms.value.flatMap(membersOf)) {
    for (const { volume, mountPoint } of vm.effectiveSpec?.volumes ?? []) {
      const isUnnamed = vm.status?.volumes.some((held) => held.volume === volume && held.unnamed);
      if (isUnnamed) titles.set(volume, `${vm.name}:${mountPoint}`);
    }
  }
  return titles;
});

/** Returns the name of a volume. One that the cluster has named is called VM:PATH while a VM uses it. */
export const volumeTitle = (name: string) => titlesOfUnnamed.peek().get(name) ?? name;
