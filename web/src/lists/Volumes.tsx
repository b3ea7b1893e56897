import { CopyState, VolumePhase, type Replication, type Volume, type VolumeCopy } from "@api/volume";
import { Actions } from "../actions/Actions";
import { createVolume, usersOf, volumeActions } from "../actions/volume";
import { allPages, api } from "../api/client";
import type { State, Tone } from "../model/vm";
import { useQuery } from "../state/query";
import { bytes, enumText } from "../text/format";
import { Answer } from "../ui/Answer";
import { Badge } from "../ui/Badge";
import { vmLinks } from "../ui/links";
import { Page } from "../ui/Section";
import { Table } from "../ui/Table";

export function Volumes() {
  const query = useQuery((options) =>
    allPages(
      (pageToken) => api.volume.listVolumes({ pageToken }, options),
      (page) => page.volumes,
    ),
  );
  return (
    <Page title="Volumes" command={["volume", "list"]} tools={<Actions of={[createVolume]} />}>
      <Answer to={query}>
        {(volumes) => (
          <Table
            label="Volumes"
            rows={volumes}
            keyOf={(volume) => volume.uid}
            empty="No volumes. A volume is a disk that exists independently of any VM."
            wide="Notes"
            columns={{
              Name: (volume) => volume.name,
              State: (volume) => <Badge {...volumeState(volume)} />,
              Size: (volume) => bytes(volume.spec?.sizeBytes),
              Copies: (volume) => <Copies {...volume.status} />,
              "Used by": (volume) => vmLinks(usersOf(volume)),
              Notes: (volume) => volume.status?.message,
            }}
            actions={(volume) => <Actions of={volumeActions(volume)} />}
          />
        )}
      </Answer>
    </Page>
  );
}

const tones: Record<number, Tone> = {
  [VolumePhase.WAITING]: "idle",
  [VolumePhase.READY]: "good",
  [VolumePhase.FAILED]: "bad",
  [VolumePhase.LOST]: "bad",
};

const volumeState = ({ status }: Volume): State => ({
  text: enumText(VolumePhase, status?.phase),
  tone: tones[status?.phase ?? 0] ?? "busy",
});

/** The hosts that keep a volume or a disk. */
export function Copies({ node, replication }: { node?: string; replication?: Replication }) {
  if (!replication) return node ? <Badge tone="idle" text={`only on ${node}`} /> : null;
  const missing = replication.wantedCopies - replication.copies.length;
  return (
    <span class="copies">
      {replication.copies.map((copy) => (
        <Badge {...copyState(copy)} />
      ))}
      {missing > 0 && <Badge tone="warn" text={`${missing} without a host`} />}
    </span>
  );
}

function copyState({ node, state, writer, percent }: VolumeCopy): State {
  if (state === CopyState.READY) return { tone: "good", text: `${node} ${writer ? "writer" : "in sync"}` };
  if (state === CopyState.CATCHING_UP) return { tone: "busy", text: `${node} at ${percent}%` };
  return {
    tone: state === CopyState.FAILED ? "bad" : "warn",
    text: `${node} ${enumText(CopyState, state).toLowerCase()}`,
  };
}
