# The services for the story about switches. settings.fault breaks the system.
{ lib, pkgs, ... }:
let
  settings = lib.importJSON ./settings.json;
in
{
  microvm.mem = 1024;
  boot.kernelPackages = lib.mkIf settings.latestKernel pkgs.linuxPackages_latest;

  services.logrotate.enable = false;
  services.postgresql.enable = true;
  services.nginx = {
    enable = true;
    virtualHosts.default.locations."/".return = "200 '${settings.version}'";
  };
  microvm.qemu.extraArgs = [ "-set" "netdev.own.hostfwd=tcp:127.0.0.1:${toString settings.webPort}-:80" ];

  systemd.services.dying = lib.mkIf (settings.fault == "dies") {
    wantedBy = [ "multi-user.target" ];
    script = "sleep 5; echo out of luck; exit 1";
    serviceConfig.Restart = "always";
  };

  systemd.network.networks."00-down" = lib.mkIf (settings.fault == "offline") {
    matchConfig.Type = "ether";
    linkConfig.ActivationPolicy = "always-down";
  };

  # A boot has no /run/hold.
  system.activationScripts.hold = ''
    while [ -e /run/hold ]; do touch /run/held; sleep 1; done
  '';
}
