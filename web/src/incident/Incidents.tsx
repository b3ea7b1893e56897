import type { VM } from "@api/vm";
import { describeAbsence } from "../model/node";
import { hostOf } from "../model/vm";
import { vms as allVMs } from "../state/cluster";
import { absentNodes } from "../state/nodes";
import { outage } from "../state/status";
import { count, number } from "../text/format";
import { vmLink } from "../ui/links";
import { AbsentNode } from "./AbsentNode";
import { Alerts } from "./Alerts";
import { Cause } from "./Cause";
import { brokenOf, strandedOn } from "./outlook";

const maxNodes = 3;
const maxBroken = 5;

/** All that is wrong now with some VMs, or else with the whole cluster. */
export function Incidents({ of }: { of?: VM[] }) {
  if (outage.value) return null; // the state is out of date, and the header has the reason

  const vms = of ?? allVMs.value;
  const nodes = absentNodes.value
    .filter((node) => !of || vms.some((vm) => hostOf(vm) === node.name))
    .map((node) => ({ node, down: strandedOn(node, vms).length }))
    .sort((a, b) => b.down - a.down);
  return (
    <>
      {nodes.slice(0, maxNodes).map(({ node }) => (
        <AbsentNode key={node.uid} node={node} vms={vms} />
      ))}
      {nodes.length > maxNodes && (
        <p class="note warn">
          Also absent: <a href="#/nodes">{count(nodes.length - maxNodes, "more node")}</a>.
        </p>
      )}
      <Broken vms={brokenOf(vms)} />
      {!of && <Alerts />}
    </>
  );
}

function Broken({ vms }: { vms: VM[] }) {
  if (!vms.length) return null;

  return (
    <section class="incident bad" aria-label="VMs that do not work">
      <h2>{vms.length === 1 ? "1 VM does not work" : `${number(vms.length)} VMs do not work`}</h2>
      {vms.slice(0, maxBroken).map((vm) => (
        <p key={vm.name}>
          {vmLink(vm.name)}: <Cause vm={vm} />
        </p>
      ))}
      {vms.length > maxBroken && (
        <p>
          <a href="#/?view=table&sort=State">Show all</a>
        </p>
      )}
    </section>
  );
}

/** One line about absent nodes, for the views that don't explain them. */
export function IncidentLine() {
  const [first, ...others] = absentNodes.value;
  if (!first || outage.value) return null;

  return (
    <p class="outage warn">
      <strong>{others.length ? `${others.length + 1} nodes are out of service` : describeAbsence(first)}.</strong>{" "}
      <a href="#/">See what happens next</a>
    </p>
  );
}
