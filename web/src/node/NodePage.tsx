import type { Node, StatsHistory } from "@api/node";
import { Hypervisor } from "@api/spec";
import { Actions } from "../actions/Actions";
import { nodeActions } from "../actions/node";
import { AbsentNode } from "../incident/AbsentNode";
import { EventTable } from "../lists/Events";
import { isAbsent, nodeRole, nodeState } from "../model/node";
import { hostOf } from "../model/vm";
import { events, nodes, vms } from "../state/cluster";
import { outage, status } from "../state/status";
import { bytes, count, enumText, labelTexts, sentence, time } from "../text/format";
import { Facts } from "../ui/Facts";
import { Gauge } from "../ui/Meter";
import { Prose } from "../ui/Prose";
import { Headline, Page, Section } from "../ui/Section";
import { Graphs, useHistory } from "../usage/Graphs";
import { VMTable } from "../vm/VMTable";
import { DrainProgress } from "./Drain";
import { Reserved } from "./Reserved";

export function NodePage({ name }: { name: string }) {
  const node = nodes.value.find((node) => node.name === name);
  if (!node) {
    return (
      <Page title={name}>
        <p class="empty">
          The cluster has no node with this name. <a href="#/nodes">Show all nodes</a>
        </p>
      </Page>
    );
  }

  return (
    <>
      <div class="stack">
        <Headline title={name} kind="Node" state={nodeState(node)}>
          {!isAbsent(node) && <Actions of={nodeActions(node)} />}
        </Headline>
        {!outage.value && <Condition node={node} />}
      </div>
      {!isAbsent(node) && <Usage node={node} />}
      {node.spec?.drain && <DrainProgress name={name} />}
      {node.status?.host && (
        <Section title="VMs">
          <VMTable vms={vms.value.filter((vm) => hostOf(vm) === name)} onOneHost />
        </Section>
      )}
      <Section title="Details" command={["node", "get", name]}>
        <Details node={node} />
      </Section>
      <Section title="Latest events" tools={<a href={`#/events?node=${name}`}>All events</a>}>
        <EventTable events={events.value.filter((event) => event.node === name).slice(-5)} />
      </Section>
    </>
  );
}

function Condition({ node }: { node: Node }) {
  if (isAbsent(node)) return <AbsentNode node={node} vms={vms.value} />;
  if (!node.status?.message) return null;
  return (
    <p class="note warn">
      <Prose text={sentence(node.status.message)} />
    </p>
  );
}

function Usage({ node }: { node: Node }) {
  const history = useHistory({ node: node.name });
  return (
    <>
      <Section title="Use and reservations">
        <Resources node={node} history={history.data} />
      </Section>
      <Section title="The last hour">
        <Graphs of={history} />
      </Section>
    </>
  );
}

function Resources({ node, history }: { node: Node; history?: StatsHistory }) {
  const newest = history?.samples.at(-1);
  const { vcpus = 0, memoryBytes = 0n, diskBytes = 0n } = history?.machine ?? {};
  const busyCPUs = (newest?.cpuMillis ?? 0) / 1000;
  const part = (used = 0n, all: bigint) => ({
    text: `${bytes(used)} of ${bytes(all)}`,
    value: Number(used),
    max: Number(all),
  });

  const resources = [
    {
      title: "CPU",
      resource: "vcpus",
      used: { text: `${busyCPUs.toFixed(1)} of ${count(vcpus, "CPU")}`, value: busyCPUs, max: vcpus },
    },
    { title: "Memory", resource: "memoryBytes", used: part(newest?.memoryUsedBytes, memoryBytes) },
    { title: "Disk", resource: "diskBytes", used: part(newest?.diskUsedBytes, diskBytes) },
  ] as const;

  return (
    <div class="resources">
      {resources.map(({ title, resource, used }) => (
        <div class="panel stack" role="group" aria-label={title}>
          <h3>{title}</h3>
          <div class="busy">
            <Gauge {...used} label="Used on the machine" text={newest ? used.text : "–"} />
          </div>
          {node.status?.host && <Reserved node={node.name} resource={resource} label="Reserved for VMs" />}
        </div>
      ))}
    </div>
  );
}

function Details({ node }: { node: Node }) {
  const hypervisors = node.status?.hypervisors
    .filter(({ hypervisor }) => hypervisor !== Hypervisor.PROCESS)
    .map(
      ({ hypervisor, version, kvm }) =>
        `${enumText(Hypervisor, hypervisor).toLowerCase()} ${version} ${kvm ? "with" : "without"} KVM`,
    );

  return (
    <Facts
      of={{
        Role: nodeRole(node, status.value?.leader),
        Vote: node.status?.voteMessage,
        Address: node.status?.address,
        Version: node.status?.version,
        Hypervisors: hypervisors?.join(", "),
        "Can't reach": node.status?.unreachablePeers.join(", "),
        Labels: labelTexts(node.labels).join(", "),
        Joined: time(node.createTime),
      }}
    />
  );
}
