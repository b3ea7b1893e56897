import { NodeRole, Role, TokenKind } from "@api/access";
import type { Node } from "@api/node";
import { api } from "../api/client";
import { outlookOf, startsByItself, strandedOn } from "../incident/outlook";
import { canConfirmOff, isAbsent, isRemoved } from "../model/node";
import { hostOf, leavesDisks } from "../model/vm";
import { Moves } from "../node/Drain";
import { byName, vms } from "../state/cluster";
import { time } from "../text/format";
import { flag, quote } from "../text/shell";
import { Copyable } from "../ui/Command";
import { action, identity } from "./action";

export function nodeActions(node: Node) {
  const simple = (verb: string, call: (request: { name: string }) => Promise<Node>, effect: string) =>
    action({
      verb,
      object: node.name,
      role: Role.OPERATOR,
      effect,
      command: () => ["node", verb.toLowerCase(), node.name],
      run: () => call(identity(node)),
    });

  if (!node.status?.host) return [];
  if (isAbsent(node)) return [canConfirmOff(node) && confirmOff(node)];
  if (node.spec?.drain)
    return [simple("Uncordon", api.node.uncordonNode, "The drain ends. VMs that have moved stay where they are.")];
  return [
    node.spec?.cordoned
      ? simple("Uncordon", api.node.uncordonNode, "The host gets new VMs again.")
      : simple("Cordon", api.node.cordonNode, "The host gets no new VMs. Its VMs continue to run."),
    drain(node),
  ];
}

const drain = (node: Node) =>
  action({
    verb: "Drain",
    object: node.name,
    role: Role.OPERATOR,
    effect: "The VMs move to other hosts, two at a time. The host gets no new VMs until you uncordon it.",
    fields: { stop: { label: "Stop the VMs that can't move", type: "checkbox" } },
    risk() {
      const names = vms.value
        .filter((vm) => hostOf(vm) === node.name && leavesDisks(vm))
        .map((vm) => vm.name)
        .join(", ");
      return names && `Unless they move while running, these VMs keep only the files in their volumes: ${names}.`;
    },
    plan: ({ stop }, options) => api.node.planNodeDrain({ names: [node.name], stopLocal: !!stop }, options),
    preview: (plan) => <Moves {...plan} />,
    command: ({ stop }) => ["node", "drain", node.name, ...flag("--stop-local", !!stop)],
    run: ({ stop }) => api.node.drainNode({ ...identity(node), stopLocal: !!stop }),
  });

export const confirmOff = (node: Node) =>
  action({
    verb: `Confirm that ${node.name} is off`,
    object: node.name,
    title: `Confirm that ${node.name} is off`,
    role: Role.ADMIN,
    effect: <EffectOfConfirmation node={node} />,
    risk: () =>
      "If the machine still runs, its VMs can run twice, which loses data. " +
      "Check its power yourself, or switch it off. A failed ping is not enough.",
    command: () => ["node", "confirm-off", node.name],
    run: () => api.node.confirmNodeOff({ ...identity(node), unreachableSince: node.status?.unreachableSince }),
  });

/** This is a component, so that it follows the forecast while the form is open. */
function EffectOfConfirmation({ node }: { node: Node }) {
  return (
    <>
      Blixard can't tell a machine that is off from one that is only cut off. You confirm that {node.name} is off, or
      has rebooted since {time(node.status?.unreachableSince)}. {describeRelease(node)}
    </>
  );
}

/** Returns which VMs a confirmation helps. */
function describeRelease(node: Node) {
  if (isRemoved(node)) return "The removal is then complete, and the disks that only this node had are lost.";

  const down = strandedOn(node, vms.value);
  if (down.some((vm) => outlookOf(vm) === "unknown"))
    return "The VMs that can run elsewhere then start at once, with empty disks if their spec allows that.";

  const released = down.filter((vm) => startsByItself(vm) || outlookOf(vm) === "needsConfirmation");
  if (!released.length) return "This starts no VM now. It only ends other waits, such as that of a deletion.";

  const names = released
    .toSorted(byName)
    .map((vm) => (outlookOf(vm) === "restartsEmpty" ? `${vm.name} (with empty disks)` : vm.name));
  return `These VMs then start elsewhere at once, if a host has room: ${names.join(", ")}.`;
}

const nodeRoles: Record<string, NodeRole> = { server: NodeRole.SERVER, standby: NodeRole.STANDBY, host: NodeRole.HOST };

export const invite = action({
  verb: "Invite",
  object: "a machine",
  role: Role.ADMIN,
  effect: "You get the command that adds one more machine to the cluster.",
  fields: {
    role: { label: "Role", placeholder: "A server until three vote, then a host", options: Object.keys(nodeRoles) },
  },
  command: ({ role }) => ["node", "invite", ...flag("--role", role)],
  async run({ role }) {
    const token = await api.access.createToken({
      kind: TokenKind.NODE,
      nodeRole: nodeRoles[role],
      lifetime: { seconds: 3600n },
    });
    return (
      <>
        <p>Run this on one other machine before {time(token.expireTime)}. Keep it secret.</p>
        <Copyable line={`blixard cluster join ${quote(token.secret)}`} />
      </>
    );
  },
});
