import { SnapshotPhase, type Snapshot } from "@api/snapshot";
import type { VM } from "@api/vm";
import { Actions } from "../actions/Actions";
import { snapshotActions, takeSnapshot } from "../actions/snapshot";
import { allPages, api } from "../api/client";
import { canMove, unknown, vmState, type State, type Tone } from "../model/vm";
import { editorOf } from "../state/guards";
import { useAnswer, useQuery } from "../state/query";
import { isStale } from "../state/standing";
import { hasRole } from "../state/status";
import { bytes, enumText, sentence, time } from "../text/format";
import { Answer } from "../ui/Answer";
import { Badge } from "../ui/Badge";
import { hostLink } from "../ui/links";
import { Prose } from "../ui/Prose";
import { Section } from "../ui/Section";
import { Table } from "../ui/Table";

const tones: Record<number, Tone> = { [SnapshotPhase.READY]: "good", [SnapshotPhase.FAILED]: "bad" };

function snapshotState({ status }: Snapshot): State {
  if (isStale.value) return unknown;
  return { tone: tones[status?.phase ?? 0] ?? "busy", text: enumText(SnapshotPhase, status?.phase) };
}

export function Snapshots({ vm }: { vm: VM }) {
  const query = useQuery((options) =>
    allPages(
      (pageToken) => api.snapshot.listSnapshots({ vm: vm.name, pageToken }, options),
      (page) => page.snapshots,
    ),
  );
  const check = useAnswer(
    async (options) => {
      if (!hasRole(editorOf(vm))) return undefined;
      return api.snapshot.createSnapshot({ vm: vm.name, name: `check-${Date.now()}`, validateOnly: true }, options);
    },
    `${vmState(vm).text} ${canMove(vm)} ${vm.generation} ${hasRole(editorOf(vm))}`,
  );

  return (
    <Section
      title="Snapshots"
      command={["snapshot", "list", vm.name]}
      tools={<Actions of={[!!check.data && takeSnapshot(vm)]} />}
    >
      {check.problem && (
        <p class="note idle">
          <Prose text={sentence(check.problem.message)} />
        </p>
      )}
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
              State: (snapshot) => <Badge {...snapshotState(snapshot)} />,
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
