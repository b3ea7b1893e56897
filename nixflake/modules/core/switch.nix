# The script with which a running guest activates this system. The host runs it through the agent
# (vmm/executor/switch.go). system.switch.enable = false makes each update a reboot.
{ config, lib, options, pkgs, ... }:
let
  readOption = import ./read-option.nix config;
  system = config.system.build.toplevel;
  sharesStore = ! config.microvm.storeOnDisk;
  canSwitch = sharesStore && readOption "system.switch.enable" true && config.systemd.services.blixard-agent.enable;

  # The guest's own Nix gets the same paths as after a boot.
  registration = lib.findFirst (lib.hasPrefix "regInfo=") null config.microvm.kernelParams;
  register = lib.optionalString (registration != null && config.nix.enable)
    "${config.nix.package.out}/bin/nix-store --load-db <${lib.removePrefix "regInfo=" registration}";

  # The report of the boot is off while this file exists: see boot-units.nix.
  log = "/run/blixard-switching";
  report = "blixard-report-booted.service";

  program = pkgs.writeShellScript "blixard-switch" ''
    export PATH=${lib.makeBinPath [ "${system}/systemd" pkgs.coreutils ]}
    case $1 in
    preview)
      ${system}/bin/switch-to-configuration dry-activate || exit

      # NixOS starts new units by way of their targets, and does not list them.
      cd ${system}/etc/systemd/system
      for link in *.target.wants/* *.target.requires/*; do
        if [ -e "$link" ] && [ ! -e "/etc/systemd/system/$link" ] && systemctl is-active --quiet "''${link%.*/*}"; then
          systemctl is-active --quiet "''${link#*/}" || echo "would start the following units: ''${link#*/}" >&2
        fi
      done
      ;;

    # The host repeats this until it gets an answer. The unit outlives the connection, and exists once for a generation.
    switch)
      unit=blixard-switch-$2.service
      systemd-run --quiet --unit="$unit" --description="Switch to generation $2" --service-type=oneshot --remain-after-exit \
        --property=StandardOutput=journal+console --property=SyslogIdentifier=blixard-switch "$0" activate
      until state=$(systemctl show --property=ActiveState --value "$unit") && [ "$state" != activating ]; do sleep 1; done

      running=$(readlink -f /run/current-system)
      if [ "$running" != ${system} ] || [ "$state" = inactive ]; then
        tail -n 3 ${log}
        echo "the guest runs $running"
        exit 1
      fi
      rm -f ${log}
      exec systemctl start ${report}
      ;;

    activate)
      : >${log}
      systemctl stop ${report}
      ${register}
      ${system}/bin/switch-to-configuration test 2>&1 | tee ${log}
      code=''${PIPESTATUS[0]}

      # 4 means that units have failed, perhaps before the switch. The report lists those, but not the other failures with this code.
      # A unit whose start was refused, or whose dependency has failed, is only inactive.
      if [ "$code" = 4 ]; then
        code=0
        while read -r failed to job unit _; do
          case "$failed $to $job $unit" in
            "Failed to reload "* | "Failed to run activate" | "Failed to restart sysinit-reactivation"*) code=4 ;;
            "Failed to start "*.* | "Failed to restart "*.*) [ "$(systemctl is-active -- "''${unit%:}")" != inactive ] || code=4 ;;
          esac
        done <${log}
      fi
      exit "$code"
      ;;
    esac
  '';

  # microvm.nix turns switches off for a guest without sshd. A system without Perl does so because an older switch-to-configuration needs it.
  forbidsPrograms = readOption "system.forbiddenDependenciesRegexes" [ ] != [ ];
in
{
  _class = "nixos";

  options.blixard.switchProgram = lib.mkOption {
    type = lib.types.nullOr lib.types.package;
    default = if canSwitch then program else null;
    internal = true;
  };

  config = {
    blixard.runner.preStart = lib.mkIf canSwitch ''
      # This comment makes ${program} a part of the runner.
    '';
  } // lib.optionalAttrs (options ? system.switch.enable) {
    system.switch.enable = lib.mkIf (sharesStore && ! forbidsPrograms) (lib.mkOverride 900 true);
  };
}
