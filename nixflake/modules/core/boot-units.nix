# The script and the units with which a guest reports its boot: see vmm/guest/guestconn/boot.go.
# This file needs no nixpkgs, so that a test can run them under another systemd.
{
  # The argument is the state to report. "booted" is checked first.
  script = ''
    state=$1 units=
    if [ "$state" = booted ]; then
      sleep 1 # a simple service counts as started before its program runs
      if systemctl is-active --quiet emergency.target rescue.target || ! systemctl is-active --quiet default.target; then
        state=failed
      fi
    fi
    if [ "$state" != booting ]; then
      # A service that waits for its restart has failed, unless it has ended with success.
      units=$(systemctl list-units --state=failed,auto-restart --plain --full --no-legend | {
        list=
        while read -r unit _; do
          [ $((''${#list} + ''${#unit})) -lt 800 ] || break # the kernel drops longer messages
          [ "$(systemctl show --property=Result --value -- "$unit")" = success ] || list="$list $unit"
        done
        printf %s "''${list# }"
      })
    fi
    # A low log level hides the first copy. A getty or a message of the kernel can damage the second.
    printf '<2>blixard-boot: %s [%s]\n' "$state" "$units" >/dev/kmsg
    printf '\nblixard-boot: %s [%s]\n' "$state" "$units" >/dev/console
    exit 0
  '';

  # `command` runs the script, and `path` has systemctl and sleep. No unit requires these units or waits for them.
  units = { command, path, initrd }:
    let
      unit = state: { wantedBy, after, remain ? false }: {
        inherit wantedBy;
        text = ''
          [Unit]
          Description=Boot report for Blixard (${state})
          DefaultDependencies=no
          IgnoreOnIsolate=${if remain then "no" else "yes"}
          After=${toString after}

          [Service]
          Type=${if remain then "oneshot" else "simple"}
          RemainAfterExit=${if remain then "yes" else "no"}
          Environment=PATH=${path}
          ExecStart=-${command} ${state}
          StandardOutput=null
        '';
      };
      first = "blixard-report-booting.service";
    in
    {
      # Resets the report when a guest reboots without a restart of its hypervisor. The unit remains
      # active, or the start of any service would run it again.
      ${first} = unit "booting" { wantedBy = [ "sysinit.target" ]; after = [ ]; remain = true; };
      "blixard-report-failed.service" = unit "failed" { wantedBy = [ "emergency.target" "rescue.target" ]; after = [ first ]; };
    } // (if initrd then { } else {
      "blixard-report-booted.service" = unit "booted" { wantedBy = [ "default.target" ]; after = [ first "default.target" ]; };
    });
}
