// Turns the form for a new VM into requests, and into the command line that does the same.
import { Protocol, RestartPolicy } from "@api/spec";
import { CreateVMRequestSchema } from "@api/vm";
import { create } from "@bufbuild/protobuf";
import { Refusal } from "../api/problem";
import { GiB, MiB } from "../text/format";
import { flag, splitWords } from "../text/shell";

export type FieldName =
  "image" | "name" | "memory" | "cpus" | "variables" | "volumes" | "ports" | "command" | "network" | "copies";
type Values = Record<FieldName, string>;

/** As with 'blixard run'. */
export const newVolumeBytes = 20n * GiB;

/** The spaces at the end of a line stay, because they may belong to a value. */
const linesOf = (text: string) =>
  text
    .split("\n")
    .map((line) => line.trimStart())
    .filter(Boolean);
const portsOf = (text: string) => text.match(/[^\s,]+/g) ?? [];

export function commandFor(values: Values) {
  return [
    "run",
    "-dit",
    "--restart=always",
    ...flag("--name", values.name),
    ...flag("-m", `${values.memory}m`),
    ...flag("--cpus", values.cpus),
    ...linesOf(values.variables).flatMap((variable) => ["-e", variable]),
    ...linesOf(values.volumes).flatMap((volume) => ["-v", volume.trim()]),
    ...portsOf(values.ports).flatMap((port) => ["-p", port]),
    ...flag("--network", values.network),
    ...flag("--copies", values.copies),
    values.image || "IMAGE",
    ...(splitWords(values.command) ?? []),
  ];
}

/** Throws a Refusal for a value with a wrong form. The cluster checks all else. */
export function requestFor(values: Values) {
  const args = splitWords(values.command);
  if (!args) throw new Refusal({ message: "the command has a quote without its end" });

  const env = Object.fromEntries(linesOf(values.variables).map(parseVariable));
  const ports = portsOf(values.ports).map(parsePort);
  return create(CreateVMRequestSchema, {
    name: values.name,
    spec: {
      // Without a terminal, an image whose program is a shell would end at once.
      source: { case: "image", value: { reference: values.image, args, env, terminal: true, keepInput: true } },
      memoryBytes: BigInt(values.memory) * MiB,
      vcpus: Number(values.cpus),
      volumes: linesOf(values.volumes).map(parseVolume),
      interfaces: [{ kind: { case: "network", value: values.network || "default" }, ports }],
      copies: Number(values.copies),
      restartPolicy: RestartPolicy.ALWAYS,
      stopGrace: { seconds: 10n },
    },
  });
}

function parseVariable(line: string) {
  const [, name, value = ""] = line.match(/^([^=\s]+)=(.*)$/) ?? [];
  if (!name) throw new Refusal({ message: `"${line}" is not a variable`, advice: "write NAME=VALUE" });
  return [name, value] as const;
}

function parseVolume(line: string) {
  const [, volume, mountPoint, mode] = line.trim().match(/^(\w[^:/]*):(\/[^:]*)(?::(ro|rw))?$/) ?? [];
  if (!volume) {
    const advice = "write NAME:/PATH or NAME:/PATH:ro; local directories require the command line";
    throw new Refusal({ message: `"${line}" is not a volume`, advice });
  }
  return { volume, mountPoint, readOnly: mode === "ro" };
}

function parsePort(word: string) {
  const [, address, hostPort, guestPort, protocol] =
    word.match(/^(?:([\d.]+):)?(\d{1,5}):(\d{1,5})(?:\/(tcp|udp))?$/) ?? [];
  if (!hostPort) {
    throw new Refusal({
      message: `"${word}" is not a port`,
      advice: "write it as 8080:80, 127.0.0.1:8080:80 or 53:53/udp",
    });
  }
  return {
    address,
    hostPort: Number(hostPort),
    guestPort: Number(guestPort),
    protocol: protocol === "udp" ? Protocol.UDP : undefined,
  };
}
