import { outage, status } from "../state/status";
import { Prose } from "../ui/Prose";

/** One line about the losses that the cluster survives now. */
export function Survival() {
  const line = outage.value ? "" : (status.value?.rehearsal ?? "");
  if (!line) return <p class="note idle">There is no forecast for the loss of a node now.</p>;
  return (
    <p class={line.endsWith("all VMs run again.") ? "note good" : "note warn"}>
      <Prose text={line.replace(/^Rehearsal: /, "")} />
    </p>
  );
}
