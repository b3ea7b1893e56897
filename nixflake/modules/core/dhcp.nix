# The host adds the interfaces on the cluster's networks when the VM starts, and answers DHCP on them.
# By default, systemd-networkd ignores the search domain and the MTU, and then `db` is not a name.
{ config, lib, ... }:
let
  readOption = import ./read-option.nix config;
in
{
  _class = "nixos";
  key = "blixard-dhcp"; # a flake may have its own copy of this module

  config = lib.mkIf (readOption "networking.useNetworkd" true && readOption "networking.useDHCP" false) {
    systemd.network.networks."99-ethernet-default-dhcp".dhcpV4Config = {
      UseDomains = lib.mkDefault true;
      UseMTU = lib.mkDefault true;
    };
  };
}
