import { useComputed } from "@preact/signals";
import { listedNodes } from "../state/nodes";
import { bytes, count } from "../text/format";
import { Gauge } from "../ui/Meter";

interface Props {
  /** Neither this name nor the resource may change. */
  node: string;
  resource: "memoryBytes" | "diskBytes" | "vcpus";
  /** Stands before the figure. */
  label?: string;
  /** Follows the figure. */
  suffix?: string;
}

/** How much of a resource a host has reserved, as the cluster counts it. No view adds up reservations itself. */
export function Reserved({ node, resource, label, suffix = "" }: Props) {
  const amount = (part: "allocated" | "capacity") =>
    Number(listedNodes.value.get(node)?.status?.[part]?.[resource] ?? 0);
  const reserved = useComputed(() => amount("allocated")).value;
  const capacity = useComputed(() => amount("capacity")).value;

  if (!capacity) return <Gauge label={label} text="–" value={0} max={1} />;

  const text =
    resource === "vcpus"
      ? `${count(reserved, "vCPU")} on ${count(capacity, "CPU")}`
      : `${bytes(reserved)} of ${bytes(capacity)}`;
  return <Gauge label={label} text={text + suffix} value={reserved} max={capacity} />;
}
