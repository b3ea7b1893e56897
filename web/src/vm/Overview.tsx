import { Hypervisor, Protocol, RestartPolicy } from "@api/spec";
import { HealthState, type VM, type VMInterface } from "@api/vm";
import { api } from "../api/client";
import { Copies } from "../lists/Volumes";
import { hostOf, memoryOf, sourceOf } from "../model/vm";
import { useQuery } from "../state/query";
import { clusterURL } from "../state/route";
import { bytes, count, enumText, labelTexts, seconds, time } from "../text/format";
import { plain } from "../text/plain";
import { Answer } from "../ui/Answer";
import { hostLink } from "../ui/links";
import { Section } from "../ui/Section";
import { Table } from "../ui/Table";
import { Graphs } from "./Graphs";
import type { Sample } from "./samples";

export function Overview({ vm, samples }: { vm: VM; samples: Sample[] }) {
  return (
    <>
      <Section title="Usage" command={["stats", vm.name]}>
        <Graphs samples={samples} />
      </Section>
      <div class="columns">
        <Section title="Details" command={["vm", "get", vm.name]}>
          <Details vm={vm} />
        </Section>
        <div class="stack">
          <Section title="Addresses">
            <Addresses vm={vm} />
          </Section>
          <Section title="Published ports">
            <Ports vm={vm} />
          </Section>
          <Section title="Disks and their copies">
            <Disks name={vm.name} />
          </Section>
        </div>
      </div>
    </>
  );
}

function Details({ vm }: { vm: VM }) {
  const { status, effectiveSpec: spec } = vm;
  const { project } = vm;
  const labels = labelTexts(vm.labels).map((label) => <a href={clusterURL({ label })}>{label}</a>);
  const failure = status?.lastFailure;
  const suspensions = status?.suspensions;
  const kernelMemory = Number(spec?.memoryBytes ?? 0) - memoryOf(vm);
  const details = {
    Runs: plain(sourceOf(vm)),
    Host: hostLink(hostOf(vm)),
    Size: `${count(spec?.vcpus ?? 0, "vCPU")}, ${bytes(memoryOf(vm))}${kernelMemory > 0 ? `, plus ${bytes(kernelMemory)} for its kernel and agent` : ""}`,
    Hypervisor: enumText(Hypervisor, status?.hypervisor).toLowerCase(),
    Health: enumText(HealthState, status?.health),
    "Restart policy": enumText(RestartPolicy, spec?.restartPolicy || RestartPolicy.ALWAYS).toLowerCase(),
    "Starts on this host": status?.startCount,
    "Last failure": failure && plain(`${time(failure.time)}: ${failure.message}`),
    Suspended:
      suspensions && `${count(suspensions.count, "time")}, for at most ${seconds(suspensions.longest).toFixed(1)} s`,
    Project: project && <a href={clusterURL({ project })}>{plain(project)}</a>,
    Labels: labels.length > 0 && <span class="words">{labels}</span>,
    Created: time(vm.createTime),
    UID: vm.uid,
  };
  return (
    <dl class="panel">
      {Object.entries(details).map(
        ([term, value]) =>
          !!value && (
            <>
              <dt>{term}</dt>
              <dd>{value}</dd>
            </>
          ),
      )}
    </dl>
  );
}

function Addresses({ vm }: { vm: VM }) {
  return (
    <Table<VMInterface>
      label="Addresses"
      rows={vm.status?.interfaces ?? []}
      columns={{
        Network: (i) => i.network || "NAT",
        IPv4: (i) => i.address,
        IPv6: (i) => i.address6,
        ...(vm.spec?.service && { Service: (i) => i.serviceAddress }),
      }}
    />
  );
}

function Ports({ vm: { effectiveSpec: spec } }: { vm: VM }) {
  const ofFlake = spec?.source.case === "flake" ? spec.source.value.config : undefined;
  const range = (first: number, count: number) => (count > 1 ? `${first}-${first + count - 1}` : first);
  return (
    <Table
      label="Published ports"
      rows={[...(spec?.interfaces ?? []), ofFlake].flatMap((owner) => owner?.ports ?? [])}
      columns={{
        "Host address": (port) => port.address || "all",
        "Host port": (port) => range(port.hostPort, port.count),
        "Guest port": (port) => range(port.guestPort, port.count),
        Protocol: (port) => (port.protocol === Protocol.UDP ? "UDP" : "TCP"),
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
            ...disks,
            ...volumes.map(({ volume, replication }) => ({ name: `volume ${volume}`, node, replication })),
          ]}
          columns={{ Disk: (disk) => disk.name, Copies: (disk) => <Copies {...disk} /> }}
        />
      )}
    </Answer>
  );
}
