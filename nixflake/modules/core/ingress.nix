# Configures the IngressInterface of a guest that keeps its own interfaces. The guest only answers at it: the routes of
# DHCP have their own table, which applies to packets from the interface's address, and no other value of DHCP is used.
{ config, lib, blixardIngress, ... }:
let
  readOption = import ./read-option.nix config;
  table = "7946";
in
{
  _class = "nixos";
  key = "blixard-ingress";

  config = lib.mkIf (blixardIngress != null) {
    # The first file that matches wins, so a guest's rule for all Ethernet interfaces doesn't apply to this one.
    systemd.network.networks."00-blixard-ingress" = {
      matchConfig.MACAddress = blixardIngress.mac;
      # The options of NixOS for these sections differ between its versions.
      extraConfig = ''
        [Link]
        RequiredForOnline=no

        [Network]
        DHCP=ipv4
        LinkLocalAddressing=no
        IPv6AcceptRA=no
        LLMNR=no

        [DHCPv4]
        RouteTable=${table}
        UseDNS=no
        UseDomains=no
        UseHostname=no
        UseMTU=yes

        [RoutingPolicyRule]
        From=${blixardIngress.cidr}
        Table=${table}
        Priority=100
      '';
    };

    assertions = [{
      assertion = readOption "systemd.network.enable" false;
      message = "A guest with its own interfaces needs systemd-networkd for its domains: set networking.useNetworkd.";
    }];
  };
}
