import type { VMStats } from "@api/guest";
import { useEffect, useState } from "preact/hooks";
import { api } from "../api/client";
import { repeat } from "../api/repeat";
import { seconds } from "../text/format";

const keptSamples = 450;

/** CPU is in percent of all vCPUs, memory in bytes, and the others in bytes per second. */
export type Metric = "cpu" | "memory" | "read" | "written" | "received" | "sent";

/** The usage of a VM at a time in seconds. A missing metric is a gap in its graph. */
export type Sample = { time: number } & Partial<Record<Metric, number>>;

/** Measures a VM every 2 s, from now on. */
export function useSamples(name: string) {
  const [samples, setSamples] = useState<Sample[]>([]);
  useEffect(() => {
    let previous: VMStats | undefined;
    function add(stats?: VMStats) {
      const sample = { time: Date.now() / 1000, ...(stats && usage(stats, previous)) };
      previous = stats;
      setSamples((older) => [...older, sample].slice(-keptSamples));
    }
    return repeat(
      2000,
      async (signal) => add((await api.guest.listVMStats({ names: [name] }, { signal })).vms[0]),
      () => add(),
    );
  }, [name]);
  return samples;
}

function usage(now: VMStats, before?: VMStats): Omit<Sample, "time"> {
  const memory = Number(now.memoryUsedBytes);
  const elapsed = seconds(now.clock) - seconds(before?.clock);
  // A restart or a move resets the counters.
  if (before?.node !== now.node || elapsed <= 0 || seconds(now.cpuTime) < seconds(before.cpuTime)) return { memory };
  const rate = (counter: (stats: VMStats) => number | bigint) =>
    Math.max(0, Number(counter(now)) - Number(counter(before))) / elapsed;
  return {
    memory,
    cpu: (100 * rate((s) => seconds(s.cpuTime))) / (now.vcpus || 1),
    read: rate((s) => s.diskReadBytes ?? s.storageReadBytes),
    written: rate((s) => s.diskWrittenBytes ?? s.storageWrittenBytes),
    received: rate((s) => s.networkReceivedBytes),
    sent: rate((s) => s.networkSentBytes),
  };
}
