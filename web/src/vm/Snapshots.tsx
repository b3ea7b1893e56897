import { SnapshotPhase } from "@api/snapshot";
import type { VM } from "@api/vm";
import { Actions } from "../actions/Actions";
import { snapshotActions, takeSnapshot } from "../actions/snapshot";
import { allPages, api } from "../api/client";
import type { Tone } from "../model/vm";
import { useQuery } from "../state/query";
import { bytes, enumText, time } from "../text/format";
import { Answer } from "../ui/Answer";
import { Badge } from "../ui/Badge";
import { hostLink } from "../ui/links";
import { Section } from "../ui/Section";
import { Table } from "../ui/Table";

const tones: Record<number, Tone> = { [SnapshotPhase.READY]: "good", [SnapshotPhase.FAILED]: "bad" };

export function Snapshots({ vm }: { vm: VM }) {
  const query = useQuery((options) =>
    allPages(
      (pageToken) => api.snapshot.listSnapshots({ vm: vm.name, pageToken }, options),
      (page) => page.snapshots,
    ),
  );
  return (
    <Section title="Snapshots" command={["snapshot", "list", vm.name]} tools={<Actions of={[takeSnapshot(vm)]} />}>
      <Answer to={query}>
        {(snapshots) => (
          <Table
            label="Snapshots"
            rows={snapshots}
            keyOf={(snapshot) => snapshot.uid}
            empty="No snapshots. A snapshot has the memory and the disks of a VM."
            wide="Notes"
            columns={{
              Name: (snapshot) => snapshot.name,
              State: ({ status }) => (
                <Badge tone={tones[status?.phase ?? 0] ?? "busy"} text={enumText(SnapshotPhase, status?.phase)} />
              ),
              Taken: (snapshot) => time(snapshot.createTime),
              Size: ({ status }) => bytes(status?.sizeBytes),
              Host: ({ status }) => hostLink(status?.node),
              Notes: ({ status }) => status?.message,
            }}
            actions={(snapshot) => <Actions of={snapshotActions(vm, snapshot)} />}
          />
        )}
      </Answer>
    </Section>
  );
}
