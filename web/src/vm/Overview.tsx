import { Hypervisor, RestartPolicy } from "@api/spec";
import type { VM } from "@api/vm";
import { api } from "../api/client";
import { Copies } from "../lists/Volumes";
import { Logs } from "../logs/Logs";
import {
  hasGuest,
  healthOf,
  hostOf,
  isContainer,
  isNixOS,
  isPod,
  isUp,
  membersOf,
  memoryOf,
  sizeOf,
  sourceOf,
} from "../model/vm";
import { volumeTitle } from "../model/volume";
import { useQuery } from "../state/query";
import { clusterURL, vmURL } from "../state/route";
import { bytes, count, enumText, labelTexts, seconds, sentence, time } from "../text/format";
import { Answer } from "../ui/Answer";
import { Facts } from "../ui/Facts";
import { hostLink } from "../ui/links";
import { Section } from "../ui/Section";
import { Table } from "../ui/Table";
import { Graphs, useHistory } from "../usage/Graphs";
import { Endpoints } from "./Endpoints";
import { VMTable } from "./VMTable";

export function Overview({ vm }: { vm: VM }) {
  const hasGraphs = hasGuest(vm) && !isContainer(vm);
  return (
    <>
      {isPod(vm) && (
        <Section title="Containers">
          <VMTable label="Containers" vms={vm.containers} onOneHost />
        </Section>
      )}
      {hasGraphs && isUp(vm) && <Usage name={vm.name} />}
      <Section title="Last output" tools={<a href={vmURL(vm.name, "logs")}>All output</a>}>
        <Logs
          vms={[vm]}
          build={isNixOS(vm) && ["Building", "BuildFailed"].includes(vm.status?.reason ?? "")}
          maxLines={12}
        />
      </Section>
      {hasGraphs && !isUp(vm) && <Usage name={vm.name} />}
      <div class="columns">
        <Section title="Details" command={["vm", "get", vm.name]}>
          <Details vm={vm} />
        </Section>
        <div class="stack">
          <Section title="Addresses">
            <Addresses vm={vm} />
          </Section>
          <Section title="Domains and ports">
            <Endpoints vms={[vm]} />
          </Section>
          <Section title="Disks and their copies" tools={<a href="#/backups">Show the backups</a>}>
            <Disks name={vm.name} />
          </Section>
        </div>
      </div>
    </>
  );
}

function Usage({ name }: { name: string }) {
  return (
    <Section title="The last hour" command={["stats", name]}>
      <Graphs of={useHistory({ vm: name })} />
    </Section>
  );
}

function Details({ vm }: { vm: VM }) {
  const { status, effectiveSpec: spec } = vm;
  const labels = labelTexts(vm.labels).map((label) => <a href={clusterURL({ label })}>{label}</a>);
  const failure = status?.lastFailure;
  const suspensions = status?.suspensions;
  const kernelMemory = Number(spec?.memoryBytes ?? 0) - memoryOf(vm);

  const details = {
    Runs: sourceOf(vm),
    Host: hostLink(hostOf(vm)),
    Size: kernelMemory > 0 ? `${sizeOf(vm)}, plus ${bytes(kernelMemory)} for its kernel and agent` : sizeOf(vm),
    Hypervisor: enumText(Hypervisor, status?.hypervisor).toLowerCase(),
    Health: healthOf(vm),
    "Restart policy": spec?.oneOff
      ? "never: a one-off does not start again by itself, even after a reboot"
      : enumText(RestartPolicy, spec?.restartPolicy || RestartPolicy.ALWAYS).toLowerCase(),
    "Starts on this host": status?.startCount,
    "Last failure": failure && `${time(failure.time)}: ${sentence(failure.message)}`,
    Suspended:
      suspensions && `${count(suspensions.count, "time")}, for at most ${seconds(suspensions.longest).toFixed(1)} s`,
    Labels: labels.length > 0 && <span class="words">{labels}</span>,
    Created: time(vm.createTime),
  };
  return <Facts of={details} />;
}

function Addresses({ vm }: { vm: VM }) {
  return (
    <Table
      label="Addresses"
      rows={membersOf(vm).flatMap(({ name, status }) => status?.interfaces.map((i) => ({ ...i, name })) ?? [])}
      columns={{
        Container: (i) => (isPod(vm) ? i.name.split("/")[1] : ""),
        Network: (i) => i.network || "NAT",
        IPv4: (i) => i.address,
        IPv6: (i) => i.address6,
        Service: (i) => (vm.spec?.service ? i.serviceAddress : ""),
      }}
    />
  );
}

function Disks({ name }: { name: string }) {
  // The watch does not report the progress of copies.
  const query = useQuery(async (options) => (await api.vm.getVM({ name }, options)).status);
  return (
    <Answer to={query}>
      {({ disks, volumes, node }) => (
        <Table
          label="Disks"
          rows={[
            ...disks.map((disk) => ({ ...disk, name: disk.name === "writable-layer" ? "Writable layer" : disk.name })),
            ...volumes.map(({ volume, replication }) => ({ name: `Volume ${volumeTitle(volume)}`, node, replication })),
          ]}
          columns={{ Disk: (disk) => disk.name, Copies: (disk) => <Copies {...disk} /> }}
        />
      )}
    </Answer>
  );
}
