# The scripts and the units with which a guest reports its boot (see vmm/guest/guestconn/boot.go), and waits for its secrets.
# This file needs no nixpkgs, so that a test can run them under another systemd.
{
  # For bash. The argument is "booting", "failed", "watch" or "secrets".
  script = ''
    declare -A failed_at=() # when each unit was last seen to fail
    addresses= reached= reported=

    # Times are hundredths of a second since the boot, because the wall clock may jump.
    read_clock() {
      read -r now _ </proc/uptime
      now=$((10#''${now/./}))
    }

    # Prints the state in the argument with the failed units, unless that is the last report.
    report() {
      local unit units= line last=
      for unit in "''${!failed_at[@]}"; do
        ((''${#units} + ''${#unit} < 600)) || break # the kernel drops long messages
        units+=" $unit"
      done
      line="blixard-boot: $1 [''${units# }]$addresses"
      [ -z "$reported" ] || read -r last </run/blixard-boot-report
      [ "$line" != "$last" ] || return 0

      # A low log level hides the first copy. A getty or a message of the kernel can damage the second.
      printf '<2>%s\n' "$line" >/dev/kmsg
      printf '\n%s\n' "$line" >/dev/console
      printf '%s\n' "$line" >/run/blixard-boot-report
      reported=yes
    }

    # A unit has recovered when it has not failed for the time of a watch, or is stopped and reset.
    find_failed_units() {
      local unit state
      read_clock
      while read -r unit _ state _; do
        # A service that waits for its restart has failed, unless it has ended with success.
        if [ "$state" = failed ] || [ "$(systemctl show --property=Result --value -- "$unit")" != success ]; then
          failed_at[$unit]=$now
        fi
      done < <(systemctl list-units --state=failed,auto-restart --plain --full --no-legend)

      # systemd never starts a unit that it can't load, so such a unit is only inactive.
      while read -r unit _; do
        if [[ $(systemctl show --property=WantedBy,RequiredBy --value -- "$unit") = *.* ]]; then
          failed_at[$unit]=$now
        fi
      done < <(systemctl list-units --state=bad-setting,error --plain --full --no-legend)

      for unit in "''${!failed_at[@]}"; do
        local age=$((now - ''${failed_at[$unit]}))
        ((age > 0)) || continue
        if { [ -n "$reported" ] && ((age > watch)); } || [ "$(systemctl is-active -- "$unit")" = inactive ]; then
          unset 'failed_at[$unit]'
        fi
      done
    }

    # Without a complete list, the report has none, and the host misses no address.
    find_addresses() {
      local lines address list=
      addresses=
      lines=$(ip -4 -o address show up scope global) || return 0
      while read -r _ _ _ address _; do list+=" ''${address%/*}"; done <<<"$lines"
      ((''${#list} > 300)) || addresses=" [''${list# }]"
    }

    # Notes the failures in the journal until the time $1, or with a second argument until the first one.
    # systemd's list of units is not enough, because it shows a restarted service as running.
    follow_journal() {
      local part left
      while read_clock; left=$((($1 - now + 99) / 100)); ((left > 0)); do
        read -r -t "$left" -u 3 part
        case $? in
          0) ;;
          1) sleep "$left"; return ;; # the guest has no journal
          *) field+=$part; continue ;;
        esac
        part=$field$part field=
        case $part in
          __MONOTONIC_TIMESTAMP=*) logged_at=$((''${part#*=} / 10000)) ;;
          UNIT=?*)
            ((logged_at >= begun_at)) || continue
            read_clock
            failed_at[''${part#*=}]=$now
            [ -z "$2" ] || return ;;
        esac
      done
    }

    check_target() {
      [ -n "$reached" ] || ! systemctl is-active --quiet default.target || reached=yes
    }

    report_system() {
      local state=booted
      find_failed_units
      find_addresses
      check_target
      case $(systemctl is-system-running) in
        stopping) # a job may power off before the end of the watch
          [ -z "$reported" ] || exit 0
          addresses= ;;
        maintenance) state=failed ;;
      esac
      [ -n "$reached" ] || state=failed
      report "$state"
    }

    watch_system() {
      local seconds=10 unit_has_failed=d9b373ed55a64feb8242e02dbe79a49c # SD_MESSAGE_UNIT_FAILURE_RESULT
      [ ! -e /etc/blixard/watch-seconds ] || read -r seconds </etc/blixard/watch-seconds
      read_clock
      begun_at=$now watch=$((seconds * 100))
      check_target
      trap '[ "$(systemctl is-system-running)" != stopping ] || report_system; exit 0' TERM

      # With --lines, journalctl 252 misses new entries if no earlier one matches.
      exec 3< <(exec journalctl --boot --follow --no-tail --since=-1min --output=export --output-fields=UNIT _PID=1 MESSAGE_ID=$unit_has_failed)
      [ -z "$reached" ] || follow_journal $((begun_at + watch))

      # No entry announces a recovery or a late address, so the guest looks more often while it expects one.
      while report_system; do
        if ((''${#failed_at[@]} > 0 || now < begun_at + watch + 6000)); then
          follow_journal $((now + 500))
        else
          follow_journal $((now + 6000)) first
        fi
      done
    }

    # The agent creates the file. There is no time limit, because the host's daemon may be down for a while.
    await_secrets() {
      local tries=0
      until [ -e /run/blixard-secrets-ready ]; do
        ((++tries != 100)) || echo 'blixard-secrets.service still waits. Does the spec of this VM name any secrets?' >/dev/console
        if ((tries < 100)); then sleep 0.2; else sleep 2; fi
      done
    }

    case $1 in
      booting) report booting ;;
      failed) find_failed_units; report failed ;;
      watch) watch_system ;;
      secrets) await_secrets ;;
    esac
    exit 0
  '';

  # `command` runs the script. `path` has systemctl, and outside the initrd journalctl, ip and sleep.
  units = { command, path, initrd }:
    let
      # The keys with X- tell switch-to-configuration to leave a unit alone.
      unit = description: wantedBy: unitLines: serviceLines: {
        inherit wantedBy;
        text = ''
          [Unit]
          Description=${description}
          DefaultDependencies=no
          X-StopOnRemoval=false
          ${builtins.concatStringsSep "\n" unitLines}

          [Service]
          X-RestartIfChanged=false
          Environment=PATH=${path}
          StandardOutput=null
          ${builtins.concatStringsSep "\n" serviceLines}
        '';
      };
      once = [ "Type=oneshot" "RemainAfterExit=yes" ];
      endsAtShutdown = [ "Conflicts=shutdown.target" "Before=shutdown.target" ];
      first = "blixard-report-booting.service";
    in
    {
      # Resets the report when a guest reboots without a restart of its hypervisor. The unit remains
      # active, or the start of any service would run it again.
      ${first} = unit "Boot report for Blixard (booting)" [ "sysinit.target" ] [ ] (once ++ [ "ExecStart=-${command} booting" ]);

      "blixard-report-failed.service" = unit "Boot report for Blixard (failed)" [ "emergency.target" "rescue.target" ]
        [ "IgnoreOnIsolate=yes" "After=${first}" ]
        [ "ExecStart=-${command} failed" ];
    } // (if initrd then { } else {
      # A restart of this unit begins a new watch, and has reported "booting" when systemctl returns. switch.nix relies on that.
      "blixard-report-booted.service" = unit "Boot report for Blixard (booted)" [ "default.target" ]
        (endsAtShutdown ++ [ "IgnoreOnIsolate=yes" "After=${first} default.target" "ConditionPathExists=!/run/blixard-switching" ])
        [
          "ExecStartPre=-${command} booting"
          "ExecStart=-${command} watch"
          "Restart=always"
          "RestartSec=10"
          "KillMode=mixed" # spares the commands of a last report
          "TimeoutStopSec=10"
          "StandardError=journal"
        ];

      # Starts only for the units that require it.
      "blixard-secrets.service" = unit "Secrets from Blixard" [ ] endsAtShutdown (once ++ [ "ExecStart=${command} secrets" ]);
    });
}
