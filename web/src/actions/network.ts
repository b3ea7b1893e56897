import { Role } from "@api/access";
import type { Network } from "@api/network";
import { allPages, api } from "../api/client";
import { tryChange } from "../api/plan";
import { useQuery } from "../state/query";
import { flag } from "../text/shell";
import { action, identity } from "./action";

export const useNetworks = () =>
  useQuery((options) =>
    allPages(
      (pageToken) => api.network.listNetworks({ pageToken }, options),
      (page) => page.networks,
    ),
  );

export const canDelete = (network: Network) => network.name !== "default" && !network.status?.usedAddresses;

const creationFor = ({ name, cidr, internal }: Record<"name" | "cidr" | "internal", string>) => ({
  name,
  spec: { cidr, internal: !!internal },
});

export const createNetwork = action({
  verb: "Create",
  object: "a network",
  role: Role.ADMIN,
  effect: "The VMs of a network reach each other, and no other network.",
  fields: {
    name: { label: "Name", required: true },
    cidr: { label: "IPv4 range", placeholder: "A free /22" },
    internal: { label: "Give the VMs no way out", type: "checkbox" },
  },
  command: ({ name, cidr, internal }) => [
    "network",
    "create",
    name || "NAME",
    ...(cidr ? [cidr] : []),
    ...flag("--internal", !!internal),
  ],
  plan: (values, options) => tryChange({ case: "createNetwork", value: creationFor(values) }, options),
  run: (values) => api.network.createNetwork(creationFor(values)),
});

export const deleteNetwork = (network: Network) =>
  action({
    verb: "Delete",
    object: network.name,
    role: Role.ADMIN,
    effect: "The network is deleted. No VM uses it.",
    destroys: network.name,
    command: () => ["network", "delete", network.name],
    run: () => api.network.deleteNetwork(identity(network)),
  });
