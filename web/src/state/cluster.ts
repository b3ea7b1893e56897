// The VMs, nodes and events of the cluster, which one watch keeps up to date.
import type { Event } from "@api/event";
import type { Node } from "@api/node";
import type { VM } from "@api/vm";
import { Kind, type WatchResponse } from "@api/watch";
import { Code, ConnectError } from "@connectrpc/connect";
import { batch, signal } from "@preact/signals";
import { api } from "../api/client";
import { repeat, sleep } from "../api/repeat";

const keptEvents = 2000;
/** A server sends a heartbeat every 5 s. */
const silenceMs = 8000;
const publishMs = 200;

export const vms = signal<VM[]>([]);
export const nodes = signal<Node[]>([]);
/** The oldest event comes first. */
export const events = signal<Event[]>([]);
export const watchState = signal<"connecting" | "live" | "lost">("connecting");
/** When the lists were last known to be current. */
export const currentAt = signal<Date>();

/** Returns the VM with a name, or the container with the name VM/CONTAINER. */
export function findVM(name: string) {
  const [vmName, container] = name.split("/");
  const vm = vms.value.find((vm) => vm.name === vmName);
  return container ? vm?.containers.find((member) => member.name === name) : vm;
}

const emptyCopy = () => ({ vms: new Map<string, VM>(), nodes: new Map<string, Node>(), events: [] as Event[] });
let copy = emptyCopy();
let revision = 0n;
let silenceTimer = 0;
let publishTimer = 0;

export function followCluster() {
  repeat(1000, watch, (error) => {
    if (publishTimer) publish(); // a later call would report the watch as live
    watchState.value = "lost";
    const { code } = ConnectError.from(error);
    if (code === Code.OutOfRange || code === Code.FailedPrecondition) revision = 0n; // compacted, or restored
  });
}

async function watch(signal: AbortSignal) {
  if (watchState.value === "live") watchState.value = "connecting";
  expectMessage();
  signal.onabort = () => clearTimeout(silenceTimer);
  const step: WatchResponse[] = [];
  for await (const part of api.watch.watch({ revision, kinds: [Kind.VM, Kind.NODE, Kind.EVENT] }, { signal })) {
    signal.throwIfAborted();
    expectMessage();
    step.push(part);
    if (part.revision) {
      if (!revision) copy = emptyCopy();
      step.splice(0).forEach(apply);
      revision = part.revision;
      publishTimer ||= window.setTimeout(publish, publishMs);
    }
    await yieldIfBusy();
  }
}

let yieldedAt = 0;

/** Lets the browser paint. Buffered messages would otherwise be decoded in one long task. */
async function yieldIfBusy() {
  if (performance.now() - yieldedAt < 15) return;
  await sleep(0);
  yieldedAt = performance.now();
}

function expectMessage() {
  clearTimeout(silenceTimer);
  silenceTimer = window.setTimeout(() => (watchState.value = "lost"), silenceMs);
}

function apply(part: WatchResponse) {
  for (const { kind, uid } of part.removed) (kind === Kind.VM ? copy.vms : copy.nodes).delete(uid);
  for (const vm of part.vms) copy.vms.set(vm.uid, vm);
  for (const node of part.nodes) copy.nodes.set(node.uid, node);
  if (part.events.length) copy.events = copy.events.concat(part.events).slice(-keptEvents);
}

const collator = new Intl.Collator("en", { numeric: true });
export const byName = (a: { name: string }, b: { name: string }) => collator.compare(a.name, b.name);

function publish() {
  clearTimeout(publishTimer);
  publishTimer = 0;
  batch(() => {
    vms.value = [...copy.vms.values()];
    nodes.value = [...copy.nodes.values()].sort(byName);
    events.value = copy.events;
    currentAt.value = new Date();
    watchState.value = "live";
  });
}

/** Waits until the lists include a change. */
export async function watchReaches(change: bigint) {
  while (revision < change) await sleep(50);
  await sleep(publishMs);
}
