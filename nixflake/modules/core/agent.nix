# The guest agent, for 'blixard exec', 'blixard cp' and health checks. The host provides the
# program as a read-only disk (vmm/driver/microvm), so a guest never builds it.
# systemd.services.blixard-agent.enable = false turns it off.
{ config, lib, options, pkgs, ... }:
let
  inherit (config) microvm;
  image = ".agent.img";
  enabled = config.systemd.services.blixard-agent.enable;
  qemu = microvm.hypervisor == "qemu";
  vsock = lib.elem microvm.hypervisor [ "cloud-hypervisor" "firecracker" ]
    && ! lib.elem "--vsock" microvm.cloud-hypervisor.extraArgs or [ ];

  # Firecracker has no serials, so the guest finds the disk as it finds the other volumes.
  position = lib.lists.findFirstIndex (v: v.image == image) 0 microvm.volumes + (if microvm.storeOnDisk then 1 else 0);
  # Without Blixard, the disk is missing or empty, and the service does not start.
  disk = if qemu then ''ATTR{serial}=="blixard-agent"'' else ''KERNEL=="vd${lib.elemAt lib.lowerChars position}", ATTR{size}!="8"'';
in
{
  _class = "nixos";
  key = "blixard-agent"; # a flake may have its own copy of this module

  imports = [ ./runner.nix ./secrets.nix ];

  config = lib.mkMerge [
    (lib.mkIf (qemu || vsock) {
      blixard.runner.preStart = lib.mkIf enabled ''
        # The host attaches ${image} if microvm-run contains this sentence.
      '';
      services.udev.extraRules = lib.mkIf enabled ''
        SUBSYSTEM=="block", ${disk}, SYMLINK+="blixard-agent", TAG+="systemd", ENV{SYSTEMD_WANTS}+="blixard-agent.service"
      '';
      systemd.services.blixard-agent = {
        description = "Blixard guest agent";
        # The host follows a switch through the agent.
        restartIfChanged = false;
        unitConfig.X-StopOnRemoval = false;
        path = [ "/run/wrappers" "/run/current-system/sw" ];
        # The disk is read once for each boot. After a live move it has the agent of the new host, whose size may differ.
        script = ''
          agent=$RUNTIME_DIRECTORY/blixard-agent
          if [ ! -e "$agent" ]; then
            ${pkgs.coreutils}/bin/install /dev/blixard-agent "$agent.part"
            ${pkgs.coreutils}/bin/mv "$agent.part" "$agent"
          fi
          exec "$agent"
        '';
        serviceConfig = {
          RuntimeDirectory = "blixard-agent";
          RuntimeDirectoryPreserve = true;
          Restart = "always";
          OOMPolicy = "continue";
          IgnoreSIGPIPE = false;
        };
      };
    })

    # The host adds the disk and a virtio-serial port to QEMU's arguments.
    (lib.mkIf qemu { boot.kernelModules = [ "virtio_console" ]; })

    # This part can't depend on `enabled`, because the services of NixOS depend on the volumes.
    (lib.mkIf vsock {
      blixard.runner = {
        generatedImages = [ image ];
        preStart = ''
          [ -e ${image} ] || ${(microvm.vmHostPackages or pkgs).coreutils}/bin/truncate -s 4096 ${image}
        '';
      };
      # These hypervisors implement vsock themselves, so the address need not be unique. mkDefault has precedence.
      # If microvm.nix is too old for the option, or ignores it, the host adds the device.
      microvm = { kernelParams = [ "blixard.agent=vsock" ]; }
        // lib.optionalAttrs (options ? microvm.vsock.cid) { vsock.cid = lib.mkOverride 1400 3; };
      boot.kernelModules = [ "vmw_vsock_virtio_transport" ];
    })
  ];
}
