import type { VM } from "@api/vm";
import { computed } from "@preact/signals";
import { useEffect, useState } from "preact/hooks";
import { cached, hostOf, sourceOf, vmState, vmStates } from "../model/vm";
import { nodes, vms } from "../state/cluster";
import { param, setParam } from "../state/route";
import { labelTexts, number } from "../text/format";
import { Badge } from "../ui/Badge";
import { Choice, Search } from "../ui/Params";
import type { Filter } from "./picture";

/** The search finds the values that don't fit into a menu. */
const maxOptions = 200;

const labelsOf = cached((vm) => labelTexts(vm.labels));
const searchTextOf = cached((vm) => {
  const addresses = vm.status?.interfaces.map((i) => i.address);
  return `${vm.name} ${hostOf(vm)} ${vm.project} ${sourceOf(vm)} ${addresses} ${labelsOf(vm)}`.toLowerCase();
});

/** Returns the filter in the URL, if there is one. */
export function currentFilter(): Filter | undefined {
  const [search = "", project, label, state, host = ""] = ["q", "project", "label", "state", "host"].map(param);
  if (!(search || project || label || state || host)) return undefined;
  const words = search.toLowerCase().match(/\S+/g) ?? [];
  const matches = (vm: VM) =>
    (!host || hostOf(vm) === host) &&
    (!project || vm.project === project) &&
    (!state || vmState(vm).text === state) &&
    (!label || labelsOf(vm).includes(label)) &&
    words.every((word) => searchTextOf(vm).includes(word));
  return { host, matches };
}

const stateCounts = computed(() => {
  const groups = Map.groupBy(vms.value, vmState);
  return vmStates.map((state) => ({ ...state, count: groups.get(state)?.length })).filter((state) => state.count);
});

const distinct = (values: string[]) => [...new Set(values)].sort().slice(0, maxOptions);

export function Filters() {
  const names = nodes.value.map((node) => node.name);
  // An effect is a task of its own. With thousands of VMs, the menus would double the task that renders the boxes.
  const [{ projects, labels }, setMenus] = useState({ projects: [""], labels: [""] });
  useEffect(
    () =>
      setMenus({
        projects: distinct(vms.value.map((vm) => vm.project)),
        labels: distinct(vms.value.flatMap(labelsOf)),
      }),
    [vms.value],
  );
  return (
    <div class="filters" role="search">
      <ViewSwitch />
      <Search label="Search VMs" />
      <Choice name="project" label="Project" none="All projects" options={projects} />
      <Choice name="label" label="Label" none="All labels" options={labels} />
      <Choice name="state" label="State" none="All states" options={stateCounts.value.map((state) => state.text)} />
      <Choice name="host" label="Host" none="All hosts" options={names} />
      {names.length > 1 && !showsTable() && (
        <label class="what-if">
          What if you lose
          <Choice name="lose" label="What if you lose" none="no node" options={names} />
        </label>
      )}
    </div>
  );
}

export const showsTable = () => param("view") === "table";

function ViewSwitch() {
  return (
    <div class="switch" role="group" aria-label="View">
      <button aria-pressed={!showsTable()} onClick={() => setParam("view", "")}>
        Tiles
      </button>
      <button aria-pressed={showsTable()} onClick={() => setParam("view", "table")}>
        Table
      </button>
    </div>
  );
}

export function Legend() {
  return (
    <div class="words">
      {stateCounts.value.map(({ text, tone, count }) => (
        <Badge tone={tone} text={`${number(count)} ${text.toLowerCase()}`} />
      ))}
    </div>
  );
}
