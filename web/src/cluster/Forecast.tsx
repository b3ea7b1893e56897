import { LossOutcome, type Loss, type LossVM } from "@api/node";
import { volumeTitle } from "../model/volume";
import { setParam } from "../state/route";
import { capitalize, count, duration, seconds } from "../text/format";
import { Badge } from "../ui/Badge";
import { hostLink, vmLink } from "../ui/links";
import { Section } from "../ui/Section";
import { Table } from "../ui/Table";
import { losesData } from "./losses";
import { outcomeOf } from "./picture";

const restarts = (fate: LossVM) => [LossOutcome.RESTARTS, LossOutcome.RESTARTS_EMPTY].includes(fate.outcome);

export function ForecastSummary({ loss }: { loss: Loss }) {
  const moved = loss.vms.filter((fate) => restarts(fate) && !losesData(fate)).length;
  const emptied = loss.vms.filter(losesData).length;
  const down = loss.vms.filter((fate) => outcomeOf(fate).tone === "bad").length;
  const effects = [
    down && `${count(down, "VM")} would be down`,
    emptied && `${count(emptied, "VM")} would lose data and restart with empty disks`,
    moved && `${count(moved, "VM")} would restart elsewhere`,
  ].filter((effect) => effect !== 0);
  return (
    <div class={`note with-button ${!loss.survives ? "bad" : down || emptied ? "warn" : "busy"}`}>
      <p role="status">
        <strong>Forecast.</strong> Without {loss.name},{" "}
        {new Intl.ListFormat("en").format(effects) || "no running VM would be affected"}. The quorum would{" "}
        {loss.quorum ? "remain" : "end"}.
      </p>
      <button class="quiet" onClick={() => setParam("lose", "")}>
        Back to the present
      </button>
    </div>
  );
}

export function ForecastTable({ loss }: { loss: Loss }) {
  const lists = {
    "Floating addresses": loss.addresses.map(({ address, target }) => `${address} on ${target || "no host"}`),
    "Unavailable volumes": loss.unavailableVolumes.map(volumeTitle),
    "With fewer copies": loss.degradedVolumes.map(volumeTitle),
    "Then required for the quorum": loss.criticalServers,
    "Can't freeze, so they kill VMs and have longer leases": loss.nonFreezingNodes,
    "Assumed to stay away": loss.absentNodes,
  };
  return (
    <Section title={`After the loss of ${loss.name}`} command={["cluster", "rehearse", "--lose", loss.name]}>
      <Table
        label="Forecast"
        rows={loss.vms}
        empty="No VM would be affected."
        wide="Reason"
        columns={{
          VM: (fate) => vmLink(fate.vm),
          Outcome: (fate) => <Badge {...outcomeOf(fate)} />,
          "New host": (fate) => hostLink(fate.target),
          After: (fate) => fate.delay && duration(seconds(fate.delay)),
          Reason: (fate) => capitalize(fate.message),
        }}
      />
      {Object.entries(lists).map(
        ([title, names]) =>
          names.length > 0 && (
            <p>
              <span class="muted">{title}:</span> {names.join(", ")}
            </p>
          ),
      )}
    </Section>
  );
}
