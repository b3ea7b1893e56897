# Until December 2024, microvm.nix's host module created the interfaces and ran virtiofsd.
# A runner of such a version gets the scripts that later runners have.
{ config, lib, options, pkgs, ... }:
let
  inherit (config) microvm;
  ip = "${pkgs.iproute2}/bin/ip";
  quote = lib.escapeShellArg;

  taps = lib.filter (i: i.type == "tap") microvm.interfaces;
  macvtaps = lib.filter (i: i.type == "macvtap") microvm.interfaces;
  shares = lib.filter (s: s.proto == "virtiofs") microvm.shares;

  deleteInterface = { id, ... }: ''
    [ ! -e /sys/class/net/${quote id} ] || ${ip} link delete ${quote id}
  '';

  scripts = lib.filterAttrs (_: text: text != "") {
    tap-up = lib.concatMapStrings
      (tap: deleteInterface tap + ''
        ${ip} tuntap add name ${quote tap.id} mode tap user microvm $(< "''${0%/bin/*}/share/microvm/tap-flags")
        ${ip} link set ${quote tap.id} up
      '')
      taps;
    tap-down = lib.concatMapStrings deleteInterface taps;

    macvtap-up = lib.concatMapStrings
      ({ id, mac, macvtap, ... }@interface: deleteInterface interface + ''
        ${ip} link add link ${quote macvtap.link} name ${quote id} address ${quote mac} type macvtap mode ${macvtap.mode}
        ${ip} link set ${quote id} allmulticast on
        [ ! -e /proc/sys/net/ipv6/conf/${quote id} ] || echo 1 >/proc/sys/net/ipv6/conf/${quote id}/disable_ipv6
        ${ip} link set ${quote id} up
        ${pkgs.coreutils}/bin/chown microvm:kvm "/dev/tap$(< /sys/class/net/${quote id}/ifindex)"
      '')
      macvtaps;
    macvtap-down = lib.concatMapStrings deleteInterface macvtaps;

    # The script ends with the first virtiofsd, so that the host notices a failure.
    virtiofsd-run = lib.optionalString (shares != [ ]) ''
      as_root=()
      [ "$EUID" != 0 ] || as_root=(--socket-group=kvm --rlimit-nofile 1048576)
      ${lib.concatMapStrings ({ socket, source, ... }: ''
        ${pkgs.virtiofsd}/bin/virtiofsd --socket-path=${quote socket} --shared-dir=${quote source} --posix-acl --xattr "''${as_root[@]}" &
      '') shares}
      wait -n
    '';
  };

  link = name: text: ''
    ln -sf ${pkgs.writeShellScript "microvm-${config.networking.hostName}-${name}" "set -eu\n${text}"} $out/bin/${name}
  '';
  withScripts = runner: runner.overrideAttrs (old: { buildCommand = old.buildCommand + lib.concatStrings (lib.mapAttrsToList link scripts); });
in
{
  _class = "nixos";

  options.microvm.declaredRunner = lib.mkOption { apply = if options.microvm ? binScripts then lib.id else withScripts; };
}
