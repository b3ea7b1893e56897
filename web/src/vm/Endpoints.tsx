import type { Ingress } from "@api/ingress";
import { Protocol, type PortForward } from "@api/spec";
import type { VM } from "@api/vm";
import { api } from "../api/client";
import { isAbsent } from "../model/node";
import { hostOf, isRunning, membersOf, serviceOf } from "../model/vm";
import { nodes } from "../state/cluster";
import { useQuery } from "../state/query";
import { sentence } from "../text/format";
import { serviceURL } from "../text/url";
import { Prose } from "../ui/Prose";
import { Table } from "../ui/Table";

/** A way in which clients reach a VM. */
interface Endpoint {
  /** The same for all replicas of a service. */
  key: string;
  text: string;
  url?: string;
  target: string;
  note: string;
}

/** Each call connects to the ingress once for each domain. */
const ingressPauseMs = 30_000;

/** The domains and the published ports of some VMs, as links. */
export function Endpoints({ vms }: { vms: VM[] }) {
  const members = vms.flatMap(membersOf);
  const domains = [...new Set(members.flatMap(domainsOf))].sort();
  const ingress = useQuery(
    async (options) => (domains.length ? api.ingress.getIngress({ domains }, options) : undefined),
    domains.join(),
    ingressPauseMs,
  );

  const rows = new Map<string, Endpoint>();
  for (const vm of members) {
    const ofDomains = domainsOf(vm).map((name) => domainEndpoint(vm, name, ingress.data));
    const ofPorts = portsOf(vm).map((port) => portEndpoint(vm, port));
    for (const endpoint of [...ofDomains, ...ofPorts]) {
      if (isRunning(vm) || !rows.has(endpoint.key)) rows.set(endpoint.key, endpoint);
    }
  }

  return (
    <Table
      label="Domains and ports"
      rows={[...rows.values()]}
      keyOf={(row) => row.key}
      empty="No domain and no published port."
      wide="Notes"
      columns={{
        Address: ({ text, url }) =>
          url ? (
            <a href={url} target="_blank" rel="noopener noreferrer">
              {text}
            </a>
          ) : (
            text
          ),
        "Leads to": (row) => row.target,
        Notes: (row) => row.note && <Prose text={row.note} />,
      }}
    />
  );
}

/** Returns each domain as the ingress names it: [http://]NAME[/PATH]. */
const domainsOf = (vm: VM) => vm.spec?.domains.map((domain) => domain.toLowerCase().replace(/:\d+|\/$/g, "")) ?? [];

function domainURL(domain: string) {
  const [, plain, host = "", path = ""] = /^(http:\/\/)?([^/]*)(\/[\w./-]*)?$/.exec(domain) ?? [];
  const origin = serviceURL(plain ? "http" : "https", host);
  return origin && origin + path;
}

function portsOf({ effectiveSpec: spec }: VM) {
  const ofFlake = spec?.source.case === "flake" ? spec.source.value.config : undefined;
  return [...(spec?.interfaces ?? []), ofFlake].flatMap((owner) => owner?.ports ?? []);
}

function domainEndpoint(vm: VM, name: string, ingress?: Ingress): Endpoint {
  const url = domainURL(name);
  return {
    key: name,
    text: url ?? name,
    url,
    target: serviceOf(vm),
    note: ingress ? problemOfDomain(name, ingress) : "",
  };
}

function problemOfDomain(name: string, ingress: Ingress) {
  if (!ingress.vm) return "The domain is not served until 'blixard ingress enable'.";

  const status = ingress.domains.find((domain) => domain.name === name)?.status;
  if (!status) return sentence(ingress.message);
  return sentence([status.message, status.advice].filter(Boolean).join("; "));
}

const isLoopback = (host: string) => /^(127\.|::1$|localhost$)/.test(host);

/** Returns the address of the host of a VM. Each host forwards a published port, so another one replaces an absent host. */
function hostAddressFor(vm: VM) {
  const hosts = nodes.value.filter((node) => node.status?.host && !isAbsent(node));
  const host = hosts.find((node) => node.name === hostOf(vm)) ?? hosts[0] ?? nodes.value[0];
  const address = host?.status?.address.match(/^\[?(.*?)\]?:\d+$/)?.[1];
  return address || "127.0.0.1"; // a node without a port can only be used from its own machine
}

function portEndpoint(vm: VM, { address, hostPort, guestPort, count, protocol }: PortForward): Endpoint {
  const ofHost = hostAddressFor(vm);
  const host = ["", "0.0.0.0", "::"].includes(address) ? ofHost : address;
  const range = (first: number) => (count > 1 ? `${first}-${first + count - 1}` : first);

  // A link to the loopback of a remote host would lead to the user's own machine.
  const isOutOfReach = isLoopback(host) && !isLoopback(ofHost);
  const isUDP = protocol === Protocol.UDP;
  return {
    key: `${address} ${hostPort} ${isUDP}`,
    text: `${host.includes(":") ? `[${host}]` : host}:${range(hostPort)}${isUDP ? "/udp" : ""}`,
    url: isUDP || isOutOfReach ? undefined : serviceURL(guestPort === 443 ? "https" : "http", host, hostPort),
    target: `${serviceOf(vm)}, port ${range(guestPort)}`,
    note: isOutOfReach ? "Only programs on a host reach this port." : "",
  };
}
