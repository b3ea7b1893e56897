// What the watch does not report about nodes: their reservations, and what becomes of the VMs of absent ones.
import type { Loss, Node } from "@api/node";
import { computed, effect, signal } from "@preact/signals";
import { allPages, api } from "../api/client";
import { repeat } from "../api/repeat";
import { isAbsent, isRemoved } from "../model/node";
import { nodes } from "./cluster";
import { timeoutMs } from "./query";

/** The nodes by their names, with their present reservations. */
export const listedNodes = signal(new Map<string, Node>());

export const absentNodes = computed(() => nodes.value.filter(isAbsent));

/** The cluster's forecast for the case that the absent nodes stay away. */
export const presentLoss = signal<Loss>();

export const fates = computed(() => new Map(presentLoss.value?.vms.map((fate) => [fate.vm, fate])));

/** This is a string, so that it changes only with the names. */
const absentNames = computed(() =>
  absentNodes.value
    .filter((node) => !isRemoved(node))
    .map((node) => node.name)
    .join(),
);

async function readNodes(signal: AbortSignal) {
  const all = await allPages(
    (pageToken) => api.node.listNodes({ pageToken }, { signal, timeoutMs }),
    (page) => page.nodes,
  );
  listedNodes.value = new Map(all.map((node) => [node.name, node]));
}

async function readLoss(signal: AbortSignal) {
  const names = absentNames.peek().split(",");
  const { losses } = await api.node.rehearseLoss({ names }, { signal, timeoutMs });
  presentLoss.value = losses[0];
}

function forgetLoss() {
  presentLoss.value = undefined;
}

export function followNodes() {
  repeat(2000, readNodes, () => {}); // the header reports the same outage
  effect(() => {
    forgetLoss();
    return absentNames.value ? repeat(3000, readLoss, forgetLoss) : undefined;
  });
}
