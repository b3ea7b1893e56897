{ config, lib, pkgs, ... }:
let
  settings = lib.importJSON ./settings.json;
  hasShares = settings.state != "";
  share = name: { proto = "virtiofs"; tag = name; source = "${settings.state}/${name}"; mountPoint = "/${name}"; };
in
{
  networking.hostName = "diary";
  nixpkgs.hostPlatform = "x86_64-linux";
  system.stateVersion = "25.11";
  nix.enable = false;
  networking.firewall.enable = false;

  microvm = {
    hypervisor = "qemu";
    interfaces = [ { type = "user"; id = "own"; mac = "02:00:00:00:00:01"; } ];
    # With forwardPorts, the cluster would reserve the port on all hosts of a story, which share one loopback.
    qemu.extraArgs = [ "-set" "netdev.own.hostfwd=tcp:127.0.0.1:${toString settings.port}-:8080" ];
    shares = [ { proto = "virtiofs"; tag = "store"; source = "/nix/store"; mountPoint = "/nix/.ro-store"; readOnly = true; cache = "always"; } ]
      ++ lib.optionals hasShares [ (share "etc") (share "var") ];
    volumes = lib.optional (! hasShares) { image = "var.img"; mountPoint = "/var"; size = 256; };
  };

  # agenix decrypts the secret during the activation, with the host key in /etc.
  services.openssh.enable = true;
  services.openssh.hostKeys = [ { path = "/etc/ssh/ssh_host_ed25519_key"; type = "ed25519"; } ];
  age.secrets = lib.mkIf hasShares { diary.file = ./secret.age; };

  # A client sends one line, which is appended to the diary unless it is empty.
  systemd.sockets.diary = {
    wantedBy = [ "sockets.target" ];
    listenStreams = [ "8080" ];
    socketConfig.Accept = true;
  };
  systemd.services."diary@" = {
    serviceConfig = { StandardInput = "socket"; StandardError = "journal"; StateDirectory = "diary"; };
    unitConfig.CollectMode = "inactive-or-failed";
    script = ''
      cd /var/lib/diary
      read -r entry
      touch entries
      [ -z "$entry" ] || { echo "$entry" >>entries; sync -f entries; }
      echo "version=${settings.version}"
      echo "secret=${lib.optionalString hasShares "$(cat ${config.age.secrets.diary.path})"}"
      cat entries
    '';
  };

  # The stories build without a sandbox, so a build can wait for a file.
  system.extraDependencies = lib.optional (settings.gate != "") (pkgs.runCommand "gate" { } ''
    echo "waiting for ${settings.gate}"
    until [ -e ${settings.gate} ]; do sleep 1; done
    touch $out
  '');
}
