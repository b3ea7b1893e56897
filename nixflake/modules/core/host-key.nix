# The VM's permanent SSH host key. Before each start, the host writes it to a read-only
# disk (vmm/runner/hostkey.go). A guest that configures other keys keeps them.
{ config, lib, options, ... }:
let
  image = ".host-key.img";
  mountPoint = "/.host-key";
  key = "${mountPoint}/ssh_host_ed25519_key";

  # A VM that ran without Blixard has its keys there, and clients have accepted them.
  keepsOwnKeys = ! options ? blixard.vm && (
    config.environment.persistence or { } != { }
    || lib.any (m: lib.elem m.mountPoint [ "/" "/etc" "/etc/ssh" ]) (config.microvm.volumes ++ config.microvm.shares)
  );
in
{
  _class = "nixos";

  config = {
    # The disk is the last one, because microvm.nix finds the others by their position.
    microvm.volumes = lib.mkOrder 9000 [
      { inherit image; mountPoint = null; size = 0; autoCreate = false; readOnly = true; }
    ];
    # The host writes the disk if microvm-run contains its name.
    microvm.preStart = ''
      [ -e ${image} ] || { echo "${image} is missing: start this VM with Blixard" >&2; exit 1; }
    '';

    boot.initrd.kernelModules = [ "erofs" ];
    fileSystems.${mountPoint} = {
      device = "/dev/disk/by-uuid/626c6978-6172-642d-686f-73742d6b6579";
      fsType = "erofs";
      options = [ "ro" ];
      noCheck = true;
      neededForBoot = true; # secrets are decrypted during activation
    };

    services.openssh.hostKeys = lib.mkIf (! keepsOwnKeys) (lib.mkDefault [ { path = key; type = "ed25519"; } ]);
  } // lib.optionalAttrs (options ? sops.age.sshKeyPaths) {
    sops.age.sshKeyPaths = lib.mkOptionDefault [ key ];
  } // lib.optionalAttrs (options ? age.identityPaths) {
    age.identityPaths = lib.mkOptionDefault [ key ];
  };
}
