// Decides which tile is in which box.
import { LossOutcome, type Loss, type LossVM, type Node } from "@api/node";
import type { VM } from "@api/vm";
import { hostOf, memoryOf, vmState, type State } from "../model/vm";
import { losesData } from "./losses";

export interface Tile {
  vm: VM;
  state: State;
  /** The memory, in multiples of that of a small VM. */
  units: number;
  /** The tile shows a forecast. */
  predicted: boolean;
}

export interface Box {
  /** Empty for the box of the VMs without a host. */
  name: string;
  node?: Node;
  tiles: Tile[];
  /** The forecast is about the loss of this node. */
  assumedLost: boolean;
}

export interface Filter {
  host: string;
  matches(vm: VM): boolean;
}

const outcomes: Record<LossOutcome, State> = {
  [LossOutcome.UNSPECIFIED]: { text: "Unknown", tone: "warn" },
  [LossOutcome.RESTARTS]: { text: "Restarts", tone: "busy" },
  [LossOutcome.RESTARTS_EMPTY]: { text: "Empty disks", tone: "warn" },
  [LossOutcome.WAITS]: { text: "Waits", tone: "bad" },
  [LossOutcome.NO_HOST]: { text: "No host", tone: "bad" },
  [LossOutcome.ENDS]: { text: "Ends", tone: "bad" },
  [LossOutcome.SUSPENDED]: { text: "Suspended", tone: "bad" },
  [LossOutcome.STOPPED]: { text: "Stopped", tone: "idle" },
};

export function outcomeOf(fate: LossVM) {
  const isHarmless = fate.outcome === LossOutcome.RESTARTS_EMPTY && !losesData(fate);
  return outcomes[isHarmless ? LossOutcome.RESTARTS : fate.outcome] ?? outcomes[LossOutcome.UNSPECIFIED];
}

/** Returns the picture of the cluster now, or after a loss. */
export function arrange(nodes: Node[], vms: VM[], filter?: Filter, loss?: Loss): Box[] {
  const newBox = (name: string, node?: Node): Box => ({
    name,
    node,
    tiles: [],
    assumedLost: !!loss?.nodes.includes(name),
  });
  const unplaced = newBox("");
  const boxes = new Map(nodes.map((node) => [node.name, newBox(node.name, node)]));
  const fates = new Map(loss?.vms.map((fate) => [fate.vm, fate]));
  const unit = smallMemory(vms);
  for (const vm of vms) {
    const fate = fates.get(vm.name);
    const box = boxes.get(fate?.target || hostOf(vm)) ?? unplaced;
    const state = fate ? outcomeOf(fate) : vmState(vm);
    if (!filter || filter.matches(vm)) box.tiles.push({ vm, state, units: memoryOf(vm) / unit, predicted: !!fate });
  }
  return [...boxes.values(), unplaced].filter(
    (box) => box.tiles.length || (box.node && (!filter || filter.host === box.name)),
  );
}

/** Returns the lower quartile as a power of two, so that one more VM rarely changes the scale. */
function smallMemory(vms: VM[]) {
  const sizes = new Float64Array(vms.map(memoryOf)).sort();
  return 2 ** Math.round(Math.log2(sizes[sizes.length >> 2] || 1));
}

export const isSameTile = (a: Tile, b?: Tile) => a.vm === b?.vm && a.state === b.state && a.units === b.units;

export const isSameBox = (a: Box, b: Box) =>
  a.node === b.node &&
  a.assumedLost === b.assumedLost &&
  a.tiles.length === b.tiles.length &&
  a.tiles.every((tile, i) => isSameTile(tile, b.tiles[i]));
