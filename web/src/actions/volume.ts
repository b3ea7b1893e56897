import { Role } from "@api/access";
import type { OrphanedDisk } from "@api/disk";
import { VolumePhase, type Volume } from "@api/volume";
import type { CallOptions } from "@connectrpc/connect";
import { allPages, api } from "../api/client";
import { tryChange } from "../api/plan";
import { volumeTitle } from "../model/volume";
import { editorOfUsers } from "../state/guards";
import { useQuery } from "../state/query";
import { GiB } from "../text/format";
import { flag } from "../text/shell";
import { action, identity } from "./action";
import { trashForecast } from "./trash";

export const listVolumes = (options: CallOptions, measure = false) =>
  allPages(
    (pageToken) => api.volume.listVolumes({ pageToken, measure }, options),
    (page) => page.volumes,
  );

export const useVolumes = () => useQuery((options) => listVolumes(options, true));

const creationFor = ({ name, size, copies }: Record<"name" | "size" | "copies", string>) => ({
  name,
  spec: { sizeBytes: BigInt(size) * GiB, copies: Number(copies) },
});

export const createVolume = action({
  verb: "Create",
  object: "a volume",
  role: Role.EDITOR,
  effect: "The volume is stored on the host of the first VM that uses it.",
  fields: {
    name: { label: "Name", required: true },
    size: { label: "Size in GiB", type: "number", initial: "10" },
    copies: { label: "Copies", placeholder: "1", options: ["2", "3"] },
  },
  command: ({ name, size, copies }) => [
    "volume",
    "create",
    name || "NAME",
    "--size",
    `${size}GiB`,
    ...flag("--copies", copies),
  ],
  plan: (values, options) => tryChange({ case: "createVolume", value: creationFor(values) }, options),
  run: (values) => api.volume.createVolume(creationFor(values)),
});

export const usersOf = (volume: Volume) => volume.status?.users.map((user) => user.vm) ?? [];

export function volumeActions(volume: Volume) {
  const phase = volume.status?.phase;
  if (phase === VolumePhase.DELETING) return [];

  const nextSize = Number((volume.spec?.sizeBytes ?? 0n) / GiB) + 1;
  const common = {
    object: volumeTitle(volume.name),
    role: volume.project ? Role.ADMIN : editorOfUsers(usersOf(volume)),
  };
  const grow = action({
    ...common,
    verb: "Grow",
    effect: "A running VM sees the new size at its next start. A volume never becomes smaller.",
    fields: {
      size: { label: "Size in GiB", type: "number", min: nextSize, initial: String(nextSize) },
    },
    command: ({ size }) => ["volume", "update", volume.name, "--size", `${size}GiB`],
    run: ({ size }) => api.volume.updateVolume({ ...identity(volume), spec: { sizeBytes: BigInt(size) * GiB } }),
  });
  const remove = action({
    ...common,
    verb: "Delete",
    effect: "The volume and all its copies are deleted.",
    ...trashForecast({ volumes: [volume.name] }),
    destroys: volume.name,
    command: () => ["volume", "delete", volume.name],
    run: () => api.volume.deleteVolume(identity(volume)),
  });

  return [phase !== VolumePhase.LOST && grow, !usersOf(volume).length && remove];
}

export const deleteOrphan = ({ id, node, disk, copies }: OrphanedDisk) =>
  action({
    verb: "Delete",
    object: `the orphaned disk ${disk} on ${copies.map((copy) => copy.node).join(" and ") || node}`,
    role: Role.ADMIN, // the list does not show whether the disk belonged to a project
    effect: "These data are deleted permanently. A volume with the same name is not affected.",
    destroys: disk || id,
    command: () => ["disk", "purge", copies.length ? id : `${node}/${id}`],
    run: () => api.disk.deleteOrphanedDisk({ id, node }),
  });
