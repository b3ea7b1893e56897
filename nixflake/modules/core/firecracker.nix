# Corrections of microvm.nix's configuration for Firecracker.
{ config, lib, options, ... }:
let
  inherit (config) microvm;
  drive = drive_id: path_on_host: is_read_only: {
    inherit drive_id path_on_host is_read_only;
    is_root_device = false;
    io_engine = microvm.firecracker.driveIoEngine;
    cache_type = "Writeback";
  };
in
{
  _class = "nixos";
  key = "blixard-firecracker"; # a flake may have its own copy of this module

  config = lib.optionalAttrs (options ? microvm.firecracker.extraConfig) {
    microvm.firecracker.extraConfig = lib.mkIf (microvm.hypervisor == "firecracker") {
      # The default cache type drops a guest's flushes, and the list of drives can only be replaced.
      # The host refuses a runner that would lose synced data (vmm/nix/flush.go).
      drives = lib.mkDefault ([ (drive "store" "${microvm.storeDisk}" true) ] ++ map (v: drive v.image v.image v.readOnly) microvm.volumes);
      # With two threads for each core, Firecracker rejects an odd number of vCPUs.
      machine-config = lib.mkIf (microvm.vcpu > 1 && lib.mod microvm.vcpu 2 == 1) { smt = lib.mkDefault false; };
    };
  };
}
