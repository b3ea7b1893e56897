# The guest reports on its console whether it has booted and which units fail, and `blixard deploy` waits for that.
# systemd.units."blixard-report-booted.service".enable = false turns the check off.
{ config, lib, options, pkgs, ... }:
let
  inherit (config) microvm;
  hasScriptedInitrd = ! import ./read-option.nix config "boot.initrd.systemd.enable" true;
  report = import ./boot-units.nix;
  script = pkgs.writeText "blixard-report-boot" report.script;
  command = "${pkgs.runtimeShell} ${script}";

  # A file, because a system that sets an option could not be evaluated without Blixard's modules.
  watchSeconds = config.environment.etc."blixard/watch-seconds".text or "10";

  hasConsole = {
    qemu = microvm.qemu.serialConsole or true;
    cloud-hypervisor = ! lib.any (arg: lib.hasPrefix "--serial" arg) microvm.cloud-hypervisor.extraArgs or [ ];
  }.${microvm.hypervisor} or true;
in
{
  _class = "nixos";
  key = "blixard-boot-report"; # a flake may have its own copy of this module

  imports = [ ./runner.nix ];

  config = lib.mkMerge [
    {
      blixard.runner.preStart = lib.mkIf (hasConsole && config.systemd.units."blixard-report-booted.service".enable) ''
        # The guest reports its boot if microvm-run contains this sentence.
      '';
      assertions = [{
        assertion = builtins.match "[1-9][0-9]{0,2}\n?" (toString watchSeconds) != null;
        message = ''environment.etc."blixard/watch-seconds".text must be a number from 1 to 999, such as "30".'';
      }];
      systemd.units = report.units { inherit command; path = lib.makeBinPath [ "/run/current-system/systemd" pkgs.coreutils pkgs.iproute2 ]; initrd = false; };
      boot.initrd.systemd = {
        units = report.units { inherit command; path = "/bin"; initrd = true; };
        storePaths = [ script pkgs.runtimeShell ];
      };
    }
    (lib.optionalAttrs (options ? boot.initrd.preFailCommands) {
      boot.initrd.preFailCommands = lib.mkIf hasScriptedInitrd ''
        printf '\nblixard-boot: failed []\n' >/dev/console
      '';
    })
  ];
}
