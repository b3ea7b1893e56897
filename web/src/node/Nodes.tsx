import type { Node } from "@api/node";
import { Actions } from "../actions/Actions";
import { invite, nodeActions } from "../actions/node";
import { describeAbsence, isAbsent, nodeRole, nodeState } from "../model/node";
import { hostOf } from "../model/vm";
import { nodes, vms } from "../state/cluster";
import { outage, status } from "../state/status";
import { labelTexts } from "../text/format";
import { Badge } from "../ui/Badge";
import { hostLink } from "../ui/links";
import { Prose } from "../ui/Prose";
import { Page } from "../ui/Section";
import { Table } from "../ui/Table";
import { DrainProgress } from "./Drain";
import { Reserved } from "./Reserved";

export function Nodes() {
  const vmsByHost = Map.groupBy(vms.value, hostOf);

  return (
    <>
      <Page title="Nodes" command={["node", "list"]} tools={<Actions of={[invite]} />}>
        {!outage.value && (
          <p class="muted">
            <Prose text={status.value?.message ?? ""} />
          </p>
        )}
        <Table
          label="Nodes"
          rows={nodes.value}
          keyOf={(node) => node.uid}
          wide="Notes"
          columns={{
            Name: (node) => hostLink(node.name),
            State: (node) => <Badge {...nodeState(node)} />,
            Role: (node) => nodeRole(node, status.value?.leader),
            VMs: (node) => vmsByHost.get(node.name)?.length ?? 0,
            "Reserved CPU": (node) => node.status?.host && <Reserved node={node.name} resource="vcpus" />,
            "Reserved memory": (node) => node.status?.host && <Reserved node={node.name} resource="memoryBytes" />,
            "Reserved disk": (node) => node.status?.host && <Reserved node={node.name} resource="diskBytes" />,
            Notes: noteOn,
          }}
          actions={(node) => <Actions of={nodeActions(node)} />}
        />
      </Page>
      {nodes.value.map((node) => node.spec?.drain && <DrainProgress key={node.uid} name={node.name} />)}
    </>
  );
}

function noteOn(node: Node) {
  if (isAbsent(node)) return describeAbsence(node);
  if (node.status?.message) return <Prose text={node.status.message} />;
  return labelTexts(node.labels).join(", ");
}
