# The guest agent, for 'blixard exec', 'blixard cp' and health checks. The host attaches the
# program as a read-only disk (vmm/driver/microvm), so a guest never builds it.
# systemd.services.blixard-agent.enable = false turns it off.
{ config, lib, pkgs, ... }:
{
  _class = "nixos";
  key = "blixard-agent"; # a flake may have its own copy of this module

  config = lib.mkIf (config.microvm.hypervisor == "qemu") {
    microvm.preStart = lib.mkIf config.systemd.services.blixard-agent.enable ''
      # The host attaches .agent.img if microvm-run contains this name.
    '';
    boot.kernelModules = [ "virtio_console" ];

    # Without Blixard there is no such disk, and the service does not start.
    services.udev.extraRules = ''
      SUBSYSTEM=="block", ATTR{serial}=="blixard-agent", TAG+="systemd", ENV{SYSTEMD_WANTS}+="blixard-agent.service"
    '';
    systemd.services.blixard-agent = {
      description = "Blixard guest agent";
      path = [ "/run/wrappers" "/run/current-system/sw" ];
      script = ''
        ${pkgs.coreutils}/bin/install /dev/disk/by-id/virtio-blixard-agent "$RUNTIME_DIRECTORY/blixard-agent"
        exec "$RUNTIME_DIRECTORY/blixard-agent"
      '';
      serviceConfig = {
        RuntimeDirectory = "blixard-agent";
        Restart = "always";
        OOMPolicy = "continue";
        IgnoreSIGPIPE = false;
      };
    };
  };
}
