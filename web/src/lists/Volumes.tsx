import { CopyState, VolumePhase, type Replication, type Volume, type VolumeCopy } from "@api/volume";
import { Actions } from "../actions/Actions";
import { createVolume, usersOf, useVolumes, volumeActions } from "../actions/volume";
import { useBackupStatus } from "../backup/Backups";
import { alerted, unknown, type State, type Tone } from "../model/vm";
import { volumeTitle } from "../model/volume";
import { useGuards } from "../state/guards";
import { absentNodes } from "../state/nodes";
import { alertSubjects, isStale } from "../state/standing";
import { ago, bytes, enumText } from "../text/format";
import { Answer } from "../ui/Answer";
import { Badge } from "../ui/Badge";
import { vmLinks } from "../ui/links";
import { Page } from "../ui/Section";
import { Table } from "../ui/Table";
import { Orphans } from "./Orphans";

export function Volumes() {
  const query = useVolumes();
  useGuards(query.data?.flatMap(usersOf) ?? []);
  const subjects = useBackupStatus().data?.subjects ?? [];
  const lastBackups = new Map(subjects.flatMap(({ volumes, saved }) => volumes.map((name) => [name, saved] as const)));

  function lastBackupOf(volume: Volume) {
    const saved = lastBackups.get(volume.name);
    return <a href="#/backups">{saved ? ago(saved.startTime) : "none"}</a>;
  }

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
              Name: (volume) => volumeTitle(volume.name),
              State: (volume) => <Badge {...volumeState(volume)} />,
              Size: (volume) => bytes(volume.spec?.sizeBytes),
              Filled: filledText,
              Copies: (volume) => <Copies {...volume.status} />,
              "Used by": (volume) => vmLinks(usersOf(volume)),
              "Latest backup": lastBackupOf,
              Notes: (volume) => volume.status?.message,
            }}
            actions={(volume) => <Actions of={volumeActions(volume)} />}
          />
        )}
      </Answer>
      <Orphans />
    </Page>
  );
}

/** Returns how much of the space or of the inodes is used in the fullest file system. */
function filledText({ status }: Volume) {
  const shareOf = (used: bigint, available: bigint) => Number(used) / Number(used + available || 1n);
  const shares = status?.content?.fileSystems
    .filter((system) => system.usedInodes)
    .flatMap((system) => [
      shareOf(system.usedBytes, system.availableBytes),
      shareOf(system.usedInodes, system.availableInodes),
    ]);
  return shares?.length ? `${Math.ceil(100 * Math.max(...shares))}%` : "";
}

const tones: Record<number, Tone> = {
  [VolumePhase.WAITING]: "idle",
  [VolumePhase.READY]: "good",
  [VolumePhase.FAILED]: "bad",
  [VolumePhase.LOST]: "bad",
};

function volumeState({ name, status }: Volume): State {
  if (isStale.value) return unknown;
  if (status?.content?.fileSystems.some((system) => system.damaged)) return { text: "Damaged", tone: "bad" };

  // The phase is the last report of the host.
  const isHostAbsent = absentNodes.value.some((node) => node.name === status?.node);
  if (isHostAbsent && status?.phase === VolumePhase.READY) return { text: "Unreachable", tone: "warn" };
  if (alertSubjects.value.has(`volume/${name}`) && status?.phase === VolumePhase.READY) return alerted;

  return { text: enumText(VolumePhase, status?.phase), tone: tones[status?.phase ?? 0] ?? "busy" };
}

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
  if (isStale.value) return { tone: "idle", text: node };
  if (state === CopyState.READY) return { tone: "good", text: `${node} ${writer ? "writer" : "in sync"}` };
  if (state === CopyState.CATCHING_UP) return { tone: "busy", text: `${node} at ${percent}%` };
  return {
    tone: state === CopyState.FAILED ? "bad" : "warn",
    text: `${node} ${enumText(CopyState, state).toLowerCase()}`,
  };
}
