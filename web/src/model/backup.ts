import { BackupKind, type Backup, type BackupStatus, type BackupSubject } from "@api/backup";
import { RestoreKind } from "@api/restore";
import { isStale } from "../state/standing";
import { unknown, type State } from "./vm";

/** A volume or a VM, which a backup can bring back. */
export interface Content {
  kind: RestoreKind;
  name: string;
}

export const nounOf = ({ kind }: Content) => (kind === RestoreKind.VM ? "VM" : "volume");

export const isSameContent = (a: Content, b: Content) => a.kind === b.kind && a.name === b.name;

/** Returns the volumes of a backup, and then its VM. The own disks of a VM come back with that VM. */
export function contentsOf({ kind, name, volumes }: Backup | BackupSubject): Content[] {
  const isOwnDisk = (volume: string) => volume.includes("/");
  const contents = volumes.filter((volume) => !isOwnDisk(volume)).map((name) => ({ kind: RestoreKind.VOLUME, name }));
  if (kind === BackupKind.VM) contents.push({ kind: RestoreKind.VM, name });
  return contents;
}

export function backupState(
  { kind, name, running, requested, failed, saved }: BackupSubject,
  status: BackupStatus,
): State {
  if (isStale.value) return unknown;
  if (running) return { text: "Saving", tone: "busy" };
  if (requested) return { text: "Waiting", tone: "busy" };
  if (failed) return { text: "Failed", tone: "bad" };
  if (!saved) return { text: "No backup yet", tone: "warn" };
  if (!status.enabled) return { text: "No longer saved", tone: "warn" };
  if (saved.incomplete) return { text: "Incomplete", tone: "bad" };

  const subject = `${BackupKind[kind].toLowerCase()}/${name}`;
  const hasAlert = status.alerts.some((alert) => alert.subject === subject);
  return hasAlert ? { text: "Late", tone: "warn" } : { text: "Saved", tone: "good" };
}
