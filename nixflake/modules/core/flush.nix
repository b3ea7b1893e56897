# microvm.nix gives Firecracker's drives no cache type, and the default drops a guest's flushes.
# Its configuration can only be replaced, so this module lists the same drives again. The host
# refuses a runner that would lose synced data (vmm/nix/flush.go).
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
  key = "blixard-flush"; # a flake may have its own copy of this module

  config = lib.optionalAttrs (options ? microvm.firecracker.extraConfig) {
    microvm.firecracker.extraConfig = lib.mkIf (microvm.hypervisor == "firecracker") {
      drives = lib.mkDefault ([ (drive "store" "${microvm.storeDisk}" true) ] ++ map (v: drive v.image v.image v.readOnly) microvm.volumes);
    };
  };
}
