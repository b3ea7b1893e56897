# What Blixard's modules add to the runner. The additions are applied to the final values of
# microvm.nix's options, so a guest that sets those with mkForce keeps them.
{ config, lib, options, ... }:
let
  inherit (lib) mkOption types;
  cfg = config.blixard.runner;

  # The host passes QEMU a socket, the agent, interfaces and the accelerator (vmm/driver/microvm).
  printHostArgs = ''printf %s "''${BLIXARD_QEMU_ARGS:-}"'';
  withHostArgs = own:
    if config.microvm.hypervisor != "qemu" then own
    else if own == null then printHostArgs
    else "BLIXARD_QEMU_ARGS= eval ${lib.escapeShellArg own} && echo && ${printHostArgs}";
in
{
  _class = "nixos";
  key = "blixard-runner"; # a flake may have its own copy of this module

  options = {
    blixard.runner = {
      volumes = mkOption {
        inherit (options.microvm.volumes) type;
        default = [ ];
        internal = true;
        description = "Disks that follow the guest's own, because microvm.nix finds those by their position.";
      };
      preStart = mkOption {
        type = types.lines;
        default = "";
        internal = true;
        description = "Commands that follow `microvm.preStart`.";
      };
    };

    microvm.volumes = mkOption { apply = own: own ++ cfg.volumes; };
    microvm.preStart = mkOption { apply = own: own + "\n" + cfg.preStart; };
    microvm.extraArgsScript = mkOption { apply = withHostArgs; };
  };
}
