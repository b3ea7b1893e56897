import type { Node } from "@api/node";
import { Actions } from "../actions/Actions";
import { invite, nodeActions } from "../actions/node";
import { allPages, api } from "../api/client";
import { nodeRole, nodeState } from "../model/node";
import { byName } from "../state/cluster";
import { useQuery } from "../state/query";
import { outage, status } from "../state/status";
import { bytes, count, labelTexts } from "../text/format";
import { Answer } from "../ui/Answer";
import { Badge } from "../ui/Badge";
import { hostLink } from "../ui/links";
import { Meter } from "../ui/Meter";
import { Page } from "../ui/Section";
import { Table } from "../ui/Table";
import { DrainProgress } from "./Drain";

export function Nodes() {
  const query = useQuery((options) =>
    allPages(
      (pageToken) => api.node.listNodes({ pageToken }, options),
      (page) => page.nodes,
    ),
  );
  return (
    <>
      <Page title="Nodes" command={["node", "list"]} tools={<Actions of={[invite]} />}>
        {!outage.value && <p class="muted">{status.value?.message}</p>}
        <Answer to={query}>{(nodes) => <NodeTable nodes={nodes.toSorted(byName)} />}</Answer>
      </Page>
      {query.data?.map((node) => node.spec?.drain && <DrainProgress key={node.uid} name={node.name} />)}
    </>
  );
}

function NodeTable({ nodes }: { nodes: Node[] }) {
  return (
    <Table
      label="Nodes"
      rows={nodes}
      keyOf={(node) => node.uid}
      wide="Notes"
      columns={{
        Name: (node) => hostLink(node.name),
        State: (node) => <Badge {...nodeState(node)} />,
        Role: (node) => nodeRole(node, status.value?.leader),
        Address: (node) => node.status?.address,
        VMs: (node) => node.status?.vmCount,
        vCPUs: ({ status }) =>
          status?.capacity && `${status.allocated?.vcpus} on ${count(status.capacity.vcpus, "CPU")}`,
        Memory: (node) => usage(node, "memoryBytes"),
        Disk: (node) => usage(node, "diskBytes"),
        Notes: ({ status, labels }) => status?.message || labelTexts(labels).join(", "),
      }}
      actions={(node) => <Actions of={nodeActions(node)} />}
    />
  );
}

function usage({ status }: Node, resource: "memoryBytes" | "diskBytes") {
  if (!status?.capacity) return null;
  const [used, all] = [Number(status.allocated?.[resource] ?? 0), Number(status.capacity[resource])];
  return (
    <div class="gauge">
      {bytes(used)} of {bytes(all)}
      <Meter value={used} max={all} />
    </div>
  );
}
