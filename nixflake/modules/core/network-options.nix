# The options of `blixard.networks.<name>`. Their names and types are those of the API, which TestOptionTypesMatchAPI checks.
{ lib }:
let
  inherit (lib) types;
  optional = type: description: lib.mkOption { type = types.nullOr type; default = null; inherit description; };

  ports = types.submodule {
    options = {
      port = lib.mkOption { type = types.port; description = "The first port."; };
      count = optional (types.ints.between 1 65535) "The number of consecutive ports (default 1).";
      protocol = optional (types.enum [ "tcp" "udp" ]) "The protocol (default tcp).";
    };
  };
in
{
  cidr = optional types.str "The range of IPv4 addresses, such as 10.1.0.0/24 (default: a free /22; with bridge, none).";
  gateway = optional types.str "The address of the guests' router (default: the first address).";
  bridge = optional types.str "A bridge on each host that the VMs are attached to (default: the network is routed, and spans the cluster).";
  dns = optional (types.listOf types.str) "Only with bridge: the addresses of name servers.";
  internal = optional types.bool "Whether the VMs reach only each other (default false).";
  hostPorts = optional (types.listOf ports) "The ports of the hosts that the VMs may connect to: `[ { port = 5432; } ]`.";
  ipv6 = optional types.bool "Whether the names of VMs also resolve to their IPv6 addresses (default false).";
  labels = optional (types.attrsOf types.str) "Labels that select the network.";
  external = optional types.bool "Whether the network must exist, so that no deploy changes or deletes it (default false).";
}
