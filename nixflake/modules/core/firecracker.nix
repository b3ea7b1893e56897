# What a guest needs under Firecracker.
{ config, lib, options, ... }:
let
  inherit (config) microvm;
  isOdd = microvm.vcpu > 1 && lib.mod microvm.vcpu 2 == 1;
in
{
  _class = "nixos";
  key = "blixard-firecracker"; # a flake may have its own copy of this module

  config = lib.mkIf (microvm.hypervisor == "firecracker") (lib.mkMerge [
    # With two threads for each core, which microvm.nix asks for, Firecracker rejects an odd number of vCPUs.
    (lib.optionalAttrs (options ? microvm.firecracker.extraConfig) {
      microvm.firecracker.extraConfig = lib.mkIf isOdd { machine-config.smt = lib.mkDefault false; };
    })

    # Firecracker ends only at a reboot. After `poweroff`, it would keep a halted guest, which the host can't tell from a running one.
    { systemd.services.systemd-poweroff.unitConfig.SuccessAction = lib.mkDefault "reboot-force"; }
  ]);
}
