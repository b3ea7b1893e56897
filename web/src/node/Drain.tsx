import { DrainStep, type DrainCopy, type DrainMove } from "@api/node";
import { api } from "../api/client";
import type { State } from "../model/vm";
import { useQuery } from "../state/query";
import { capitalize, count } from "../text/format";
import { Answer } from "../ui/Answer";
import { Badge } from "../ui/Badge";
import { Section } from "../ui/Section";
import { Table } from "../ui/Table";

export function DrainProgress({ name }: { name: string }) {
  const query = useQuery(async (options) => (await api.node.getNode({ name }, options)).status?.drain, name);
  return (
    <Section
      title={`Drain of ${name}: ${count(query.data?.movedVms ?? 0, "VM")} moved`}
      command={["node", "get", name]}
    >
      <Answer to={query}>{(drain) => <Moves {...drain} />}</Answer>
    </Section>
  );
}

const steps: Record<number, State> = {
  [DrainStep.NEXT]: { text: "Will move", tone: "idle" },
  [DrainStep.MOVING]: { text: "Moving", tone: "busy" },
  [DrainStep.WAITS]: { text: "Waits for a host", tone: "warn" },
  [DrainStep.BLOCKED]: { text: "Blocked by a replica", tone: "warn" },
  [DrainStep.STAYS]: { text: "Stays here", tone: "warn" },
  [DrainStep.STOPPING]: { text: "Stops here", tone: "warn" },
  [DrainStep.STOPPED]: { text: "Stopped here", tone: "idle" },
};

export function Moves({ moves, copies }: { moves: DrainMove[]; copies: DrainCopy[] }) {
  return (
    <>
      <Table
        label="VMs of the drain"
        rows={moves}
        empty="The host has no VMs."
        wide="Reason"
        columns={{
          VM: (move) => move.vm,
          Step: (move) => <Badge {...(steps[move.step] ?? { text: "Unknown", tone: "warn" })} />,
          Target: (move) => move.target,
          Reason: (move) => capitalize(move.message),
        }}
      />
      {copies.length > 0 && (
        <Table
          label="Copies of the drain"
          rows={copies}
          columns={{
            "Copy of": (copy) => copy.volume,
            Target: (copy) => copy.target || "none",
            Copied: (copy) => `${copy.percent}%`,
          }}
        />
      )}
    </>
  );
}
