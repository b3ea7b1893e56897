import { byName } from "../state/cluster";
import { nodeURL, projectURL, vmURL } from "../state/route";
import { number } from "../text/format";

export const vmLink = (name?: string) => name && <a href={vmURL(name)}>{name}</a>;
export const hostLink = (name?: string) => name && <a href={nodeURL(name)}>{name}</a>;
export const projectLink = (name?: string) => name && <a href={projectURL(name)}>{name}</a>;
export const vmLinks = (names: string[]) => (names.length ? <span class="words">{names.map(vmLink)}</span> : "");

const maxNames = 6;

/** The first of some VMs as a part of a sentence, such as "db, web-1 and 12 more". */
export function VMNames({ vms }: { vms: { name: string }[] }) {
  const parts = vms
    .toSorted(byName)
    .slice(0, maxNames)
    .map((vm) => vmLink(vm.name));
  if (vms.length > maxNames) parts.push(<>{number(vms.length - maxNames)} more</>);

  const separatorBefore = (i: number) => (i === parts.length - 1 ? " and " : ", ");
  return <>{parts.map((part, i) => [i > 0 && separatorBefore(i), part])}</>;
}
