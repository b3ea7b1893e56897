# With two threads for each core, which microvm.nix asks for, Firecracker rejects an odd number of vCPUs.
{ config, lib, options, ... }:
let
  inherit (config) microvm;
  isOdd = microvm.vcpu > 1 && lib.mod microvm.vcpu 2 == 1;
in
{
  _class = "nixos";
  key = "blixard-firecracker"; # a flake may have its own copy of this module

  config = lib.optionalAttrs (options ? microvm.firecracker.extraConfig) {
    microvm.firecracker.extraConfig = lib.mkIf (microvm.hypervisor == "firecracker" && isOdd) { machine-config.smt = lib.mkDefault false; };
  };
}
