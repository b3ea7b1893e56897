import { BackupKind, type BackupStatus, type BackupSubject } from "@api/backup";
import { RestoreKind } from "@api/restore";
import { useState } from "preact/hooks";
import { Actions } from "../actions/Actions";
import { backUp, restore } from "../actions/backup";
import { api } from "../api/client";
import { backupState, contentsOf, nounOf, type Content } from "../model/backup";
import { hostOf, isUnreachable } from "../model/vm";
import { volumeTitle } from "../model/volume";
import { findVM } from "../state/cluster";
import { useAnswer, useQuery } from "../state/query";
import { ago, capitalize, time } from "../text/format";
import { plain } from "../text/plain";
import { Answer, ProblemNote } from "../ui/Answer";
import { Badge } from "../ui/Badge";
import { vmLink } from "../ui/links";
import { Prose } from "../ui/Prose";
import { Page, Section } from "../ui/Section";
import { Table } from "../ui/Table";

export const useBackupStatus = () => useQuery((options) => api.backup.getBackupStatus({}, options), "", 4000);

const maxWarnings = 5;

const keyOf = ({ kind, name }: Content) => `${kind} ${name}`;

export function Backups() {
  const query = useBackupStatus();
  return (
    <>
      <Page title="Backups" command={["backup", "status"]} tools={<Actions of={[!!query.data?.enabled && backUp()]} />}>
        <Answer to={query}>
          {(status) => (
            <>
              <Summary status={status} />
              <BackupTable status={status} />
            </>
          )}
        </Answer>
      </Page>
      {query.data?.settings && <OtherBackups status={query.data} />}
    </>
  );
}

function Summary({ status }: { status: BackupStatus }) {
  if (!status.settings) return null;

  const { target, server, timeZone } = status.settings;
  const cluster = status.subjects.find((subject) => subject.kind === BackupKind.CLUSTER);
  const warnings = [status.pruningWarning, ...status.uncovered.map((gap) => `Not covered: ${gap}`)].filter(Boolean);
  return (
    <>
      <p class="muted">
        The backups are in <code>{plain(target)}</code>
        {server && ` on ${server}`}. {status.enabled && cluster && `They are made ${cluster.schedule} (${timeZone}). `}
        {cluster?.saved && `The state of the cluster was saved ${ago(cluster.saved.startTime)}.`}
      </p>
      {status.alerts.slice(0, maxWarnings).map((alert) => (
        <ProblemNote problem={alert} />
      ))}
      <ul class="remarks">
        {warnings.slice(0, maxWarnings).map((warning) => (
          <li class="warn">
            <Prose text={`${warning}.`} />
          </li>
        ))}
        {warnings.length > maxWarnings && (
          <li class="warn">
            <Prose text={`${warnings.length - maxWarnings} more are in 'blixard backup status'.`} />
          </li>
        )}
      </ul>
    </>
  );
}

/** The last good backup of each volume and VM, or of those that includes accepts. */
export function BackupTable({
  status,
  includes = () => true,
}: {
  status: BackupStatus;
  includes?: (content: Content) => boolean;
}) {
  const rows = status.subjects
    .flatMap((subject) => contentsOf(subject).map((content) => ({ ...content, subject })))
    .filter(includes);
  const isVolume = (content: Content) => content.kind === RestoreKind.VOLUME;

  return (
    <>
      {!status.enabled && (
        <p class="note warn">
          <Prose text="Backups are off. An admin turns them on with 'blixard backup enable'." />
        </p>
      )}
      {status.settings && rows.length > 0 && (
        <p class="muted">
          Restore lets you choose among all backups, also older ones. For earlier data, restore only the volume.
        </p>
      )}
      {status.settings && (
        <Table
          label="Backups"
          rows={rows.toSorted((a, b) => Number(isVolume(b)) - Number(isVolume(a)))}
          keyOf={keyOf}
          empty="Nothing is backed up."
          wide="Notes"
          columns={{
            Name: (row) => (isVolume(row) ? volumeTitle(row.name) : vmLink(row.name)),
            Kind: (row) => (isVolume(row) ? describeVolume(row.subject) : describeVM(row.subject)),
            State: ({ subject }) => <Badge {...backupState(subject, status)} />,
            // The status has the start of the attempt. Only the form of a restore has the exact moment of the data.
            "Latest backup": ({ subject }) => ago(subject.saved?.startTime),
            Next: ({ subject }) => time(subject.dueTime),
            Notes: ({ subject }) =>
              whyNotInPlace(subject) || capitalize((subject.failed ?? subject.saved)?.message ?? ""),
          }}
          actions={(row) => <Actions of={[!!row.subject.saved && restore(row, !!whyNotInPlace(row.subject))]} />}
        />
      )}
    </>
  );
}

function describeVM(subject: BackupSubject) {
  const hasVolumes = contentsOf(subject).length > 1;
  return hasVolumes ? "Whole VM, with its volumes" : "Whole VM";
}

const describeVolume = ({ kind, name }: BackupSubject) => (kind === BackupKind.VM ? `Volume of ${name}` : "Volume");

function whyNotInPlace({ kind, name }: BackupSubject) {
  const vm = kind === BackupKind.VM && findVM(name);
  if (!vm || !isUnreachable(vm)) return "";
  return `To restore in place, first bring ${name} back: its host ${hostOf(vm)} does not respond.`;
}

/** The repository is only read on demand, because that can take minutes. */
function OtherBackups({ status }: { status: BackupStatus }) {
  const [isWanted, setWanted] = useState(false);
  return (
    <Section title="Deleted volumes and VMs" command={["backup", "list"]}>
      {isWanted ? (
        <OtherContents status={status} />
      ) : (
        <p class="empty">
          Backups also remain of what was deleted, or is no longer saved.{" "}
          <button class="quiet" onClick={() => setWanted(true)}>
            Show them
          </button>
        </p>
      )}
    </Section>
  );
}

function OtherContents({ status }: { status: BackupStatus }) {
  const answer = useAnswer((options) => api.backup.listBackups({}, options));

  // The oldest backup comes first, so the newest one stays in the map.
  const all = answer.data?.backups.flatMap((backup) => contentsOf(backup).map((content) => ({ ...content, backup })));
  const newest = new Map(all?.map((row) => [keyOf(row), row]));

  // A subject without a backup may have the name of a deleted one, whose backups remain.
  const saved = status.subjects.filter((subject) => subject.saved);
  for (const content of saved.flatMap(contentsOf)) newest.delete(keyOf(content));

  return (
    <Answer to={answer}>
      {({ damage }) => (
        <>
          {damage && <ProblemNote problem={{ message: `The list may lack backups: ${damage}` }} />}
          <Table
            label="Deleted volumes and VMs"
            rows={[...newest.values()]}
            keyOf={keyOf}
            columns={{
              Name: (row) => row.name,
              Kind: (row) => capitalize(nounOf(row)),
              Project: (row) => row.backup.project,
              "Last backup": (row) => time(row.backup.time),
            }}
            actions={(row) => <Actions of={[restore(row)]} />}
          />
        </>
      )}
    </Answer>
  );
}
