# The VM's permanent SSH host key. Before each start, the host writes it to a read-only
# disk (vmm/executor/hostkey.go). A guest that configures other keys keeps them.
# A guest that can't mount the disk boots without the key.
{ config, lib, options, ... }:
let
  readOption = import ./read-option.nix;
  image = ".host-key.img";
  device = "/dev/disk/by-uuid/626c6978-6172-642d-686f-73742d6b6579";
  mountPoint = "/.host-key";
  key = "${mountPoint}/ssh_host_ed25519_key";

  # A guest may derive its shares and file systems from the paths of its keys, and the blacklist depends on those.
  original = config._module.args.blixardOriginal or config;
  hasKey = ! lib.elem "erofs" (readOption original "boot.blacklistedKernelModules" [ ]);
  systemdInitrd = readOption config "boot.initrd.systemd.enable" true;

  # A VM that ran without Blixard has its keys there, and clients have accepted them.
  keepsOwnKeys = ! options ? blixard.vm && (
    readOption original "environment.persistence" { } != { }
    || lib.any (m: lib.elem m.mountPoint [ "/" "/etc" "/etc/ssh" ]) (original.microvm.volumes ++ original.microvm.shares)
  );

  # sops-nix has had its own keys in the option's default, and now defines them with mkDefault. This merges with both.
  withKey = option: lib.mkDefault (option.default or [ ] ++ [ key ]);
in
{
  _class = "nixos";
  key = "blixard-host-key"; # a flake may have its own copy of this module

  imports = [ ./runner.nix ];

  config = {
    blixard.runner = {
      generatedImages = lib.mkAfter [ image ];
      # The host writes the disk if microvm-run contains its name.
      preStart = ''
        [ -e ${image} ] || { echo "${image} is missing: start this VM with Blixard" >&2; exit 1; }
      '';
    };

    # The initrd mounts the disk, because secrets are decrypted during activation.
    boot.initrd = { kernelModules = lib.mkIf hasKey [ "erofs" ]; } // lib.optionalAttrs (options ? boot.initrd.postMountCommands) {
      # The initrd without systemd ignores nofail.
      postMountCommands = lib.mkIf (hasKey && ! systemdInitrd) ''
        waitDevice ${device} && mkdir -p "$targetRoot${mountPoint}" && mount -t erofs -o ro ${device} "$targetRoot${mountPoint}"
      '';
    };
    # The file system itself can't depend on hasKey, because the blacklist depends on the file systems.
    fileSystems.${mountPoint} = {
      inherit device;
      fsType = "erofs";
      options = [ "ro" "nofail" (if hasKey then "x-systemd.before=initrd-fs.target" else "noauto") ];
      noCheck = true;
      neededForBoot = systemdInitrd;
    };

    services.openssh.hostKeys = lib.mkIf (hasKey && ! keepsOwnKeys) (lib.mkDefault [ { path = key; type = "ed25519"; } ]);
    warnings = lib.optional (! hasKey) "VM ${config.networking.hostName}: erofs is blacklisted, so the guest does not get the key of 'blixard vm key'.";
  } // lib.optionalAttrs (options ? sops.age.sshKeyPaths) {
    # These can't depend on hasKey, because a guest may derive its shares from them. Both programs skip a missing key.
    sops.age.sshKeyPaths = withKey options.sops.age.sshKeyPaths;
  } // lib.optionalAttrs (options ? age.identityPaths) {
    age.identityPaths = withKey options.age.identityPaths;
  };
}
