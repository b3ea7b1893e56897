# A NixOS host of a blixard cluster: the daemon as a service.
#
#   imports = [ inputs.blixard.nixosModules.blixard ];
#   services.blixard = { enable = true; settings.name = "alpha"; };
{ config, lib, pkgs, ... }:
let
  inherit (lib) mkOption mkEnableOption types literalExpression;
  cfg = config.services.blixard;
  toml = pkgs.formats.toml { };
  configFile = toml.generate "blixard.toml" cfg.settings;
in
{
  _class = "nixos";

  options.services.blixard = {
    enable = mkEnableOption "blixard, which makes one machine out of many for microVMs";

    package = mkOption {
      type = types.package;
      default = pkgs.blixard;
      defaultText = literalExpression "pkgs.blixard";
      description = "The blixard package. `blixard`'s own flake sets it to its own.";
    };

    settings = mkOption {
      type = types.submodule {
        freeformType = toml.type;
        options = {
          name = mkOption {
            type = types.strMatching "[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?";
            default = config.networking.hostName;
            defaultText = literalExpression "config.networking.hostName";
            description = "The node's name. It cannot be changed once it is in a cluster.";
          };
          listen = mkOption {
            type = types.str;
            default = "127.0.0.1:7946";
            description = "Where to listen. The port always uses TLS.";
          };
          allow = mkOption {
            type = types.listOf (types.enum [ "process" "nix" ]);
            default = [ "nix" ];
            description = "The kinds of VMs that may run programs on this host.";
          };
          vm_users = mkOption {
            type = types.str;
            # Above the subordinate ids of users and the ids of systemd's containers.
            default = "1900000000-1900009999";
            description = "User ids for the hypervisors of images, one for each VM.";
          };
          nix.allow_paths = mkOption {
            type = types.listOf (types.strMatching "/[A-Za-z0-9._/+@-]*");
            default = [ ];
            example = [ "/var/lib/microvms" ];
            description = "Directories that VMs may use for shares and for volumes with an absolute path.";
          };
        };
      };
      default = { };
      example = literalExpression ''
        {
          listen = "0.0.0.0:7946";
          advertise = "alpha.example.org:7946";
        }
      '';
      description = "The daemon's configuration file, as `blixard serve --help` tells.";
    };

    openFirewall = mkOption {
      type = types.bool;
      default = false;
      description = "Whether the firewall opens the port of `settings.listen`.";
    };
  };

  config = lib.mkIf cfg.enable {
    # The hypervisors of NixOS VMs run as this user, to whom microvm.nix gives their interfaces.
    users.users.microvm = {
      isSystemUser = true;
      group = "kvm";
    };
    users.groups.kvm = { };

    boot.kernelModules = [ "tun" "vhost_net" "macvtap" ];
    nix.settings.experimental-features = [ "nix-command" "flakes" ];

    networking.firewall.allowedTCPPorts = lib.mkIf cfg.openFirewall [
      (lib.toInt (lib.last (lib.splitString ":" cfg.settings.listen)))
    ];

    environment.etc."blixard/blixard.toml".source = configFile;

    # The units are those of the package. The settings below are added to them.
    systemd.packages = [ cfg.package ];

    # A restart of this unit would shut all guests down.
    systemd.services.blixard-guests = {
      inherit (config.systemd.services.blixard) path;
      environment.NIX_REMOTE = "daemon";
      restartIfChanged = false;
      stopIfChanged = false;
    };

    systemd.services.blixard = {
      wantedBy = [ "multi-user.target" ];
      after = [ "nix-daemon.socket" ];
      restartTriggers = [ configFile ];
      stopIfChanged = false;
      # The scripts of a runner use these, and a build is a child of the daemon.
      path = [ config.nix.package pkgs.coreutils pkgs.gnused pkgs.gnugrep pkgs.iproute2 pkgs.kmod pkgs.systemd pkgs.git config.programs.ssh.package ];
      # As root, Nix would write to the store itself, which is read-only in this unit.
      environment.NIX_REMOTE = "daemon";
      # The daemon is root: it creates PID namespaces and interfaces, changes the user of
      # hypervisors, and runs virtiofsd-run, which requires root.
      serviceConfig = {
        StateDirectory = "blixard";
        StateDirectoryMode = "0711";
        CacheDirectory = "blixard";
        RuntimeDirectory = "blixard";
        RuntimeDirectoryPreserve = true;
        UMask = "0027";

        ProtectSystem = "strict";
        ReadWritePaths = map (path: "-${path}") cfg.settings.nix.allow_paths;
        ProtectHome = "read-only"; # ssh reads the keys of root
        PrivateTmp = true;
        ProtectClock = true;
        ProtectHostname = true;
        ProtectKernelLogs = true;
        RestrictRealtime = true;
        LockPersonality = true;
        SystemCallArchitectures = "native";
        RestrictAddressFamilies = [ "AF_UNIX" "AF_INET" "AF_INET6" "AF_NETLINK" "AF_VSOCK" ];
        DevicePolicy = "closed";
        DeviceAllow = [
          "/dev/kvm rwm"
          "/dev/net/tun rwm"
          "/dev/vhost-net rw"
          "/dev/vhost-vsock rw"
          "/dev/vfio/vfio rw"
          "char-vfio rw"
          "char-macvtap rw"
        ];
      };
    };
  };
}
