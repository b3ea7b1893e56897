import { hasDataDisks, isRunning, leavesDisks } from "../model/vm";
import { alerts, areAlertsUnknown } from "../state/alerts";
import { nodes, vms } from "../state/cluster";
import { absentNodes } from "../state/nodes";
import { outage, status } from "../state/status";
import { VMNames } from "../ui/links";
import { Prose } from "../ui/Prose";

/** One line about the losses that the cluster survives now. */
export function Survival() {
  if (absentNodes.value.length && !outage.value) return null; // the present loss has its own banner
  if (nodes.value.length === 1)
    return (
      <p class="note idle">
        This cluster has one machine. With three <a href="#/nodes">nodes</a>, it can survive the loss of one.
      </p>
    );
  const line = outage.value ? "" : (status.value?.rehearsal ?? "");
  if (!line) return <p class="note idle">There is no forecast for the loss of a node now.</p>;
  const survives = line.endsWith("all VMs run again.");
  const emptied = vms.value.filter((vm) => isRunning(vm) && leavesDisks(vm) && hasDataDisks(vm));
  const isCalm = alerts.value?.length === 0 && !areAlertsUnknown.value;
  const calmTone = isCalm ? "good" : "idle"; // green would read as "all is well"
  return (
    <p class={`note ${survives ? calmTone : "warn"}`}>
      <Prose text={line.replace(/^Rehearsal: /, "")} />
      {survives && emptied.length > 0 && (
        <>
          {" "}
          <VMNames vms={emptied} /> would restart with empty disks.
        </>
      )}
    </p>
  );
}
