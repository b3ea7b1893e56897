# A name such as enp0s7 contains a PCI slot, and Blixard's disks and balloon move the interfaces to other slots.
# If a guest has one interface, and its configuration has one such name, the interface keeps that name.
{ config, lib, ... }:
let
  inherit (config) microvm;
  readOption = import ./read-option.nix config;
  networks = lib.attrValues (readOption "systemd.network.networks" { });
  mentioned = lib.attrNames (readOption "networking.interfaces" { })
    ++ lib.attrNames (readOption "networking.firewall.interfaces" { })
    ++ readOption "networking.firewall.trustedInterfaces" [ ]
    ++ [ (readOption "networking.nat.externalInterface" null) ]
    ++ map (network: network.matchConfig.Name or null) networks;
  words = lib.concatMap (names: lib.splitString " " (toString names)) mentioned;
  names = lib.unique (lib.filter (word: builtins.match "en(p0)?s[0-9]+" word != null) words);
in
{
  _class = "nixos";
  key = "blixard-interface-name";

  # The first file that matches wins, so a guest's own link has precedence.
  config.systemd.network.links = lib.mkIf (lib.length microvm.interfaces == 1 && lib.length names == 1) {
    "98-blixard-interface-name" = {
      matchConfig.PermanentMACAddress = (lib.head microvm.interfaces).mac;
      linkConfig.Name = lib.head names;
    };
  };
}
