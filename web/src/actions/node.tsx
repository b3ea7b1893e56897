import { NodeRole, Role, TokenKind } from "@api/access";
import type { Node } from "@api/node";
import { api } from "../api/client";
import { DrainPlan } from "../lists/Drain";
import { hostOf, leavesDisks } from "../model/vm";
import { vms } from "../state/cluster";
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
    effect: "The VMs move to other hosts, two at a time. The host gets no new VMs until you restore it.",
    fields: { stop: { label: "Stop the VMs that can't move", type: "checkbox" } },
    risk() {
      const names = vms.value
        .filter((vm) => hostOf(vm) === node.name && leavesDisks(vm))
        .map((vm) => vm.name)
        .join(", ");
      return names && `The disks of these VMs are orphaned, unless the VMs move while running: ${names}.`;
    },
    preview: ({ stop }) => <DrainPlan name={node.name} stopLocal={!!stop} />,
    command: ({ stop }) => ["node", "drain", node.name, ...flag("--stop-local", !!stop)],
    run: ({ stop }) => api.node.drainNode({ ...identity(node), stopLocal: !!stop }),
  });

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
