# What Blixard's modules change in the runner. The changes are applied to the final values of
# microvm.nix's options, so a guest that sets those with mkForce keeps them.
{ config, lib, options, ... }:
let
  inherit (lib) mkOption types;
  cfg = config.blixard.runner;

  # Before December 2024, volumes have no readOnly. The host then adds it (vmm/driver/microvm/script.go).
  readOnly = lib.optionalAttrs (options.microvm.volumes.type.getSubOptions [ ] ? readOnly) { readOnly = true; };

  # The hypervisor can write only to the VM's directory, and two VMs of a host must not share a socket.
  # A name must also be short, and differ from those of the host's own sockets, which have no suffix.
  inDirectory = socket:
    if socket == null || builtins.match "(\\./)?[^/]{1,64}\\.sock(et)?" socket != null then socket
    else ".${builtins.substring 0 16 (builtins.hashString "sha256" socket)}.sock";

  renamed = volume:
    let image = cfg.renamedImages.${builtins.unsafeDiscardStringContext volume.image} or null; in
    if image == null then volume else volume // { inherit image; autoCreate = false; };
  # A guest that shares the directory of each key must not get a share for the key of host-key.nix.
  keptShares = own: lib.filter (share: ! lib.elem share.source cfg.removedShares) config._module.args.blixardOriginal.microvm.shares or own;

  internal = type: default: description: mkOption { inherit type default description; internal = true; };
in
{
  _class = "nixos";
  key = "blixard-runner"; # a flake may have its own copy of this module

  imports = [ ./old-scripts.nix ];

  options = {
    blixard.runner = {
      volumes = internal options.microvm.volumes.type [ ] "Disks that follow the guest's own, because microvm.nix finds those by their position.";
      generatedImages = internal (types.listOf types.str) [ ] "Read-only disks that the host writes before each start. They come last.";
      renamedImages = internal (types.attrsOf types.str) { } "The new image for each of these images of `microvm.volumes`.";
      removedShares = internal (types.listOf types.str) [ ] "Sources that are removed from `microvm.shares`.";
      preStart = internal types.lines "" "Commands that follow `microvm.preStart`.";
    };

    microvm = {
      volumes = mkOption { apply = own: map renamed own ++ cfg.volumes; };
      shares = mkOption { apply = own: map (share: share // { socket = inDirectory share.socket; }) (keptShares own); };
      socket = mkOption { apply = inDirectory; };
      preStart = mkOption { apply = own: own + "\n" + cfg.preStart; };
    };
  };

  config.blixard.runner = {
    volumes = lib.mkAfter (map (image: { inherit image; mountPoint = null; size = 0; autoCreate = false; } // readOnly) cfg.generatedImages);
    # The host passes QEMU a socket, the agent, interfaces and the accelerator.
    preStart = lib.mkIf (config.microvm.hypervisor == "qemu") ''
      # The host appends BLIXARD_QEMU_ARGS to the last command if microvm-run contains that name.
    '';
  };
}
