import { Role } from "@api/access";
import type { Volume } from "@api/volume";
import { api } from "../api/client";
import { GiB } from "../text/format";
import { action, identity } from "./action";
import { editorOfUsers } from "./users";

export const createVolume = action({
  verb: "Create",
  object: "a volume",
  role: Role.EDITOR,
  effect: "The volume is stored on the host of the first VM that uses it.",
  fields: {
    name: { label: "Name", required: true },
    size: { label: "Size in GiB", type: "number", initial: "10" },
    copies: { label: "Copies", type: "number", initial: "1" },
  },
  command: ({ name, size, copies }) => ["volume", "create", name || "NAME", "--size", `${size}GiB`, "--copies", copies],
  run: ({ name, size, copies }) =>
    api.volume.createVolume({ name, spec: { sizeBytes: BigInt(size) * GiB, copies: Number(copies) } }),
});

export const usersOf = (volume: Volume) => volume.status?.users.map((user) => user.vm) ?? [];

export function volumeActions(volume: Volume) {
  const common = { object: volume.name, role: volume.project ? Role.ADMIN : editorOfUsers(usersOf(volume)) };
  const grow = action({
    ...common,
    verb: "Grow",
    effect: "A running VM sees the new size at its next start. A volume never becomes smaller.",
    fields: {
      size: { label: "Size in GiB", type: "number", initial: String((volume.spec?.sizeBytes ?? 0n) / GiB + 1n) },
    },
    command: ({ size }) => ["volume", "grow", volume.name, "--size", `${size}GiB`],
    run: ({ size }) => api.volume.updateVolume({ ...identity(volume), spec: { sizeBytes: BigInt(size) * GiB } }),
  });
  const remove = action({
    ...common,
    verb: "Delete",
    effect: "The volume and all its copies are deleted permanently.",
    destroys: volume.name,
    command: () => ["volume", "delete", volume.name],
    run: () => api.volume.deleteVolume(identity(volume)),
  });
  return [grow, !usersOf(volume).length && remove];
}
