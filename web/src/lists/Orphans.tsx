import { Actions } from "../actions/Actions";
import { deleteOrphan } from "../actions/volume";
import { api } from "../api/client";
import { useQuery } from "../state/query";
import { bytes, capitalize, time } from "../text/format";
import { hostLink } from "../ui/links";
import { Section } from "../ui/Section";
import { Table } from "../ui/Table";

/** Each call reaches all hosts. */
const pauseMs = 60_000;

/** The orphaned disks, if there are any. */
export function Orphans() {
  const { data } = useQuery((options) => api.disk.listOrphanedDisks({}, options), "", pauseMs);
  if (!data?.disks.length) return null;

  return (
    <Section title="Orphaned disks" command={["disk", "list", "--orphaned"]}>
      <p class="muted">
        Hosts keep data that nothing uses any more, such as those that a restore has replaced. No backup includes them.
        {data.unreachableNodes.length > 0 && ` The list lacks the disks on ${data.unreachableNodes.join(", ")}.`}
      </p>
      <Table
        label="Orphaned disks"
        rows={data.disks}
        keyOf={({ node, id }) => `${node}/${id}`}
        wide="Reason"
        columns={{
          Name: ({ vm, disk }) => [vm, disk].filter(Boolean).join("/"),
          Host: (disk) => hostLink(disk.node),
          Since: (disk) => time(disk.orphanTime),
          Uses: (disk) => bytes(disk.usedBytes),
          Reason: (disk) => capitalize(disk.reason),
        }}
        actions={(disk) => <Actions of={[deleteOrphan(disk)]} />}
      />
    </Section>
  );
}
