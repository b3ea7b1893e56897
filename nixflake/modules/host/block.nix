# Gives the units of microvm.nix's host module a condition on the file with which a take-over blocks their VM.
# vmm/executor/oldservice describes the block.
{ config, lib, ... }:
let
  cfg = config.services.blixard;
  configured = cfg.settings.data_dir or null;
  blocked = lib.replaceStrings [ "%" ] [ "%%" ] "${if configured == null then "/var/lib/blixard" else configured}/blocked";

  # In /etc/systemd/system, a new condition would make nixos-rebuild restart the VMs that still run there.
  dropInDir = "systemd/system.control";
  dropIn = unit: vm: lib.nameValuePair "${dropInDir}/${unit}.service.d/zz-blixard-module.conf" {
    text = ''
      [Unit]
      RequiresMountsFor="${blocked}"
      ConditionPathExists=!${blocked}/${vm}
    '';
  };

  templates = [
    "microvm@"
    "microvm-tap-interfaces@"
    "microvm-macvtap-interfaces@"
    "microvm-pci-devices@"
    "microvm-virtiofsd@"
    "microvm-set-booted@"
  ];
in
{
  config = lib.mkIf cfg.enable {
    environment.etc = lib.listToAttrs (
      map (unit: dropIn unit "%i") templates
      ++ map (vm: dropIn "install-microvm-${vm}" vm) (lib.attrNames (config.microvm.vms or { }))
    );

    # The daemon adds drop-ins of its own, which stay if this module is removed or rolled back.
    systemd.services.blixard.serviceConfig.ReadWritePaths = [ "-/etc/${dropInDir}" ];
  };
}
