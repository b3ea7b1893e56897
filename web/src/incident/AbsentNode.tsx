import { Role } from "@api/access";
import type { LossVM, Node } from "@api/node";
import type { VM } from "@api/vm";
import { Actions } from "../actions/Actions";
import { confirmOff } from "../actions/node";
import { canConfirmOff, describeAbsence, isRemoved, lacksLease, wasShutDown } from "../model/node";
import { hostOf, shouldRun } from "../model/vm";
import { now } from "../state/clock";
import { fates, presentLoss } from "../state/nodes";
import { hasRole } from "../state/status";
import { anyOf, clockTime, duration, sentence } from "../text/format";
import { projectLink, VMNames } from "../ui/links";
import { Prose } from "../ui/Prose";
import { outlookOf, releasedFrom, restartTime, silentSince, startsByItself, strandedOn } from "./outlook";

const maxProjects = 3;

interface Props {
  node: Node;
  vms: VM[];
}

/** What has happened to those of some VMs that an absent node had, what Blixard will do, and what waits for a person. */
export function AbsentNode({ node, vms }: Props) {
  const down = strandedOn(node, vms);
  const waiting = down.filter((vm) => !startsByItself(vm) && outlookOf(vm) !== "unknown");

  return (
    <section class={down.length ? "incident bad" : "incident warn"} aria-label={`Outage of ${node.name}`}>
      <div class="title-row">
        <h2>{describeAbsence(node)}</h2>
        <Actions of={[canConfirmOff(node) && vms.some((vm) => hostOf(vm) === node.name) && confirmOff(node)]} />
      </div>
      <dl>
        <dt>What has happened</dt>
        <dd>
          <Effects node={node} vms={vms} />
        </dd>
        <dt>What Blixard will do</dt>
        <dd>
          <Restarts node={node} vms={down} />
        </dd>
        <dt>What waits for you</dt>
        <dd>
          <Tasks node={node} vms={waiting} />
          <Repair node={node} />
        </dd>
      </dl>
    </section>
  );
}

function Effects({ node, vms }: Props) {
  const down = strandedOn(node, vms);
  const projects = [...new Set(down.map((vm) => vm.project))].filter(Boolean).slice(0, maxProjects);
  const released = releasedFrom(node, vms);
  const moved = released.filter(hostOf);
  const unplaced = released.filter((vm) => !hostOf(vm) && shouldRun(vm));
  const lostAddresses = presentLoss.value?.addresses.filter(({ target }) => !target) ?? [];
  return (
    <>
      {down.length > 0 && (
        <p>
          <VMNames vms={down} /> {down.length === 1 ? "is" : "are"} on {node.name}, and can't be reached.
          {projects.map((name) => (
            <> This affects the project {projectLink(name)}.</>
          ))}
        </p>
      )}
      {moved.length > 0 && (
        <p>
          Blixard has moved <VMNames vms={moved} /> to {moved.length === 1 ? hostOf(moved[0]!) : "other hosts"}.
        </p>
      )}
      {unplaced.length > 0 && (
        <p>
          No other host has taken <VMNames vms={unplaced} /> yet.
        </p>
      )}
      {lostAddresses.map(({ address }) => (
        <p>No other host can answer at {address}.</p>
      ))}
      {!down.length && !unplaced.length && <p>No VM is down because of this.</p>}
    </>
  );
}

function Restarts({ node, vms }: Props) {
  if (isRemoved(node))
    return <p>Keep its VMs there until they have certainly ended, which can take an hour or more.</p>;
  if (vms.some((vm) => outlookOf(vm) === "unknown")) return <p>There is no forecast yet.</p>;

  const restarting = vms.filter(startsByItself);
  if (!restarting.length) return <p>Wait for {node.name}, and use it again as soon as it responds.</p>;

  // Some VMs have a lease of seconds, and others one of an hour.
  const minutesOf = (vm: VM) => Math.round((restartTime(node, vm) - silentSince(node)) / 60_000);
  const groups = Map.groupBy(restarting, (vm) => `${outlookOf(vm)} ${minutesOf(vm)}`);
  return (
    <>
      {[...groups.values()].map((group) => {
        const first = group[0]!;
        const targets = new Set(group.map((vm) => fates.value.get(vm.name)?.target));
        return (
          <p>
            Start <VMNames vms={group} /> on {targets.size === 1 ? [...targets] : "other hosts"}
            {outlookOf(first) === "restartsEmpty" && " with new, empty disks"} <When at={restartTime(node, first)} />
          </p>
        );
      })}
    </>
  );
}

function When({ at }: { at: number }) {
  const secondsLeft = (at - now.value) / 1000;
  if (secondsLeft <= 0) {
    return <>soon. Blixard waits a little longer after an election, or while the machine still answers other hosts.</>;
  }
  return (
    <>
      in <strong>{duration(secondsLeft)}</strong> at the earliest ({clockTime(at)}). The wait ensures that no VM runs
      twice.
    </>
  );
}

/** The steps for the VMs that don't start by themselves, with one paragraph for each reason. */
function Tasks({ node, vms }: Props) {
  const groups = Map.groupBy(vms, (vm) => taskFor(node, vm));
  return (
    <>
      {[...groups].map(([task, group]) => (
        <p>
          <VMNames vms={group} />: <Prose text={task} />
        </p>
      ))}
    </>
  );
}

function taskFor({ name }: Node, vm: VM) {
  switch (outlookOf(vm)) {
    case "needsConfirmation": {
      const step = hasRole(Role.ADMIN) ? "confirm that here" : "ask an admin to confirm that";
      return `Another host has all the data, but does not take over by itself. To let it take over, check that ${name} is off, and ${step}.`;
    }
    case "needsRoom":
      return "No other host fits. Stop other VMs, or add a machine.";
    default:
      return explainWait(name, fates.value.get(vm.name));
  }
}

/** Only a VM whose single copy is on the node gets the advice to give that up. */
function explainWait(node: string, fate?: LossVM) {
  switch (fate?.reason) {
    case "OneCopy":
    case "OnlyDirectory":
      return (
        `Only ${node} has the data. If that machine will never return, 'blixard node remove --lost ${node}' ` +
        "gives up all its disks. Only what has a backup can be restored then."
      );
    case "NoInSyncCopy":
      return `No responding host has the newest data, so one with a copy must return. 'blixard vm explain ${fate.vm}' shows the choices.`;
    case "Policy":
      return `The spec says to wait for ${node}, and no responding host has a copy of the data.`;
    case "OneOff":
      return `A one-off does not start again by itself. It continues only if ${node} has kept it. Otherwise, check its work before you start it again.`;
    case "Share":
      return `A shared directory is only on ${node}.`;
    default:
      return `No other host can take over, because ${fate?.message}.`;
  }
}

/** The step that ends the absence itself. */
function Repair({ node }: { node: Node }) {
  if (isRemoved(node)) return <p>If its machine is off, a confirmation ends that wait.</p>;
  if (lacksLease(node) || wasShutDown(node)) {
    return (
      <p>
        <Prose text={sentence(node.status?.message ?? "")} />
      </p>
    );
  }

  const critical = presentLoss.value?.criticalServers ?? [];
  return (
    <p>
      Bring {node.name} back (check its power, its network and its daemon), or{" "}
      <a href="#/nodes">invite another machine</a>.
      {node.status?.voter &&
        critical.length > 0 &&
        ` Until then, the loss of ${anyOf(critical)} would stop the cluster.`}
    </p>
  );
}
