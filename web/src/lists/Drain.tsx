import { DrainStep, type DrainCopy, type DrainMove } from "@api/node";
import { api } from "../api/client";
import { useQuery } from "../state/query";
import { count, enumText } from "../text/format";
import { Answer } from "../ui/Answer";
import { Section } from "../ui/Section";
import { Table } from "../ui/Table";

export function DrainPlan({ name, stopLocal }: { name: string; stopLocal: boolean }) {
  const query = useQuery(
    (options) => api.node.planNodeDrain({ names: [name], stopLocal }, options),
    `${name} ${stopLocal}`,
  );
  return <Answer to={query}>{(plan) => <Moves {...plan} />}</Answer>;
}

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

function Moves({ moves, copies }: { moves: DrainMove[]; copies: DrainCopy[] }) {
  return (
    <>
      <Table
        label="VMs of the drain"
        rows={moves}
        empty="The host has no VMs."
        wide="Reason"
        columns={{
          VM: (move) => move.vm,
          Step: (move) => enumText(DrainStep, move.step),
          Target: (move) => move.target,
          Reason: (move) => move.message,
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
