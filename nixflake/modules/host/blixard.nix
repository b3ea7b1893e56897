# A NixOS host of a blixard cluster: the daemon as a service.
#
#   imports = [ inputs.blixard.nixosModules.blixard ];
#   services.blixard = { enable = true; settings.name = "alpha"; };
{ config, lib, pkgs, ... }:
let
  inherit (lib) mkOption mkEnableOption types literalExpression;
  cfg = config.services.blixard;
  toml = pkgs.formats.toml { };
  uncheckedFile = toml.generate "unchecked-blixard.toml" (lib.filterAttrs (_: value: value != null) cfg.settings);
  # The daemon's own parser checks the names and values, so this module needs no list of them.
  configFile = pkgs.runCommandLocal "blixard.toml" { } ''
    if ! ${emulator} ${cfg.package}/bin/blixard node check-config ${uncheckedFile}; then
      echo "Correct services.blixard.settings." >&2
      exit 1
    fi
    cp ${uncheckedFile} "$out"
  '';
  emulator = with pkgs.stdenv; lib.optionalString (!buildPlatform.canExecute hostPlatform) (hostPlatform.emulator pkgs.buildPackages);
  port = if cfg.settings.listen == null then 7946 else lib.toInt (lib.last (lib.splitString ":" cfg.settings.listen));

  allowed = lib.partition (path: lib.hasPrefix "/dev/" "${path}/") cfg.settings.allow_paths;
  allowedDevices = allowed.right;
  allowedDirectories = allowed.wrong;
  # A disk with the option nofail may appear late or never, and the node would then start without its data.
  ownDirectories = lib.filter (dir: dir != null) [
    (cfg.settings.data_dir or null)
    (cfg.settings.cache_dir or null)
    (cfg.settings.template_dir or null)
  ];
  offersPCIDevices = cfg.settings.devices or { } != { };
  # libvirt and the host module of microvm.nix install the same helper.
  needsBridgeHelper = ! config.virtualisation.libvirtd.enable && ! config.microvm.host.enable or false;
in
{
  _class = "nixos";
  imports = [ ./block.nix ];

  options.services.blixard = {
    enable = mkEnableOption "Blixard, which runs microVMs on a cluster of machines";

    package = mkOption {
      type = types.package;
      default = pkgs.blixard;
      defaultText = literalExpression "pkgs.blixard";
      description = "The package of Blixard. Blixard's flake sets this option to its own package.";
    };

    hypervisors = mkOption {
      type = types.listOf types.package;
      default = [ pkgs.qemu_kvm pkgs.cloud-hypervisor pkgs.firecracker pkgs.virtiofsd ];
      defaultText = literalExpression "[ pkgs.qemu_kvm pkgs.cloud-hypervisor pkgs.firecracker pkgs.virtiofsd ]";
      description = "The programs for VMs of images and containers. A NixOS VM has its own.";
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
            type = types.nullOr types.str;
            default = null;
            description = "Where to listen. Null: nowhere, until `blixard cluster init` or `join` opens port 7946. The port always uses TLS.";
          };
          invitation_file = mkOption {
            type = types.nullOr types.externalPath; # refuses ./invitation, which Nix would copy into its store
            default = null;
            example = literalExpression "config.sops.secrets.blixard-invitation.path";
            description = ''
              A file with an invitation from `blixard node invite NAME...`, as sops-nix or agenix provide it.
              A host with an empty data directory then joins that cluster by itself. A member never reads the file.
            '';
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
          shared_paths = mkOption {
            type = types.listOf (types.strMatching "/.*");
            default = [ ];
            example = [ "/mnt/nfs" ];
            description = ''
              Directories that have the same files on all hosts that list them.
              A VM that shares any other directory stays on its host, and has no copies.
              For a writable share, the directory must be one file system, such as NFS, and contain the file `.blixard-shared`.
              For a read-only share or a credential, each host may have its own equal directory, such as `/run/secrets`.
            '';
          };
          allow_paths = mkOption {
            type = types.listOf (types.strMatching "/[A-Za-z0-9._/+@-]*");
            default = [ ];
            example = [ "/var/lib/microvms" ];
            description = ''
              Directories that VMs may use for shares, credentials and volumes with an absolute path.
              A directory below `/dev`, such as `/dev/zvol/tank`, allows block devices.
            '';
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
      description = "The content of the node's configuration file, `blixard.toml`. An unknown name or a wrong value fails the build of the system.";
    };

    openFirewall = mkOption {
      type = types.bool;
      default = false;
      description = "Whether the firewall opens the port of the node. The published ports of VMs are forwarded, so allowedTCPPorts does not apply to them.";
    };
  };

  config = lib.mkIf cfg.enable {
    # The hypervisors of NixOS VMs run as this user, to whom microvm.nix gives their interfaces.
    users.users.microvm = {
      isSystemUser = true;
      group = "kvm";
    };
    users.groups.kvm = { };
    # Members can use the node without sudo. That makes them as powerful as root.
    users.groups.blixard = { };

    environment.systemPackages = [ cfg.package ] ++ cfg.hypervisors;

    # For interfaces of the type "bridge".
    security.wrappers.qemu-bridge-helper = lib.mkIf needsBridgeHelper {
      source = "${pkgs.qemu_kvm}/libexec/qemu-bridge-helper";
      owner = "root";
      group = "kvm";
      permissions = "u+rx,g+x";
      capabilities = "cap_net_admin+ep";
    };
    environment.etc."qemu/bridge.conf" = lib.mkIf needsBridgeHelper { text = lib.mkDefault "allow all\n"; };

    boot.kernelModules = [ "tun" "tap" "vhost_net" "macvtap" "loop" ]
      ++ lib.optional offersPCIDevices "vfio-pci"; # DeviceAllow knows only the drivers that are loaded
    nix.settings.experimental-features = [ "nix-command" "flakes" ];

    networking.firewall.allowedTCPPorts = lib.mkIf cfg.openFirewall [ port ];
    networking.firewall.allowedUDPPorts = lib.mkIf cfg.openFirewall [ port ]; # WireGuard
    # Blixard's own table decides what guests may reach.
    networking.firewall.trustedInterfaces = [ (if config.networking.nftables.enable then "blx*" else "blx+") ];
    # A guest could otherwise give its host addresses and routes.
    networking.dhcpcd.denyInterfaces = [ "blx*" ];
    networking.networkmanager.unmanaged = [ "interface-name:blx*" "interface-name:blf*" ];
    systemd.network.networks."10-blixard" = { matchConfig.Name = "blx* blf*"; linkConfig.Unmanaged = true; };
    # All taps have the MAC address of the guests' gateway, which udev must not replace.
    systemd.network.links."80-blixard" = { matchConfig.OriginalName = "blx*"; linkConfig.MACAddressPolicy = "none"; };

    environment.etc."blixard/blixard.toml".source = configFile;

    # The units are those of the package. The settings below are added to them.
    systemd.packages = [ cfg.package ];

    # A restart of this unit would shut all guests down.
    systemd.services.blixard-guests = {
      inherit (config.systemd.services.blixard) path;
      environment.NIX_REMOTE = "daemon";
      unitConfig.RequiresMountsFor = ownDirectories;
      restartIfChanged = false;
      stopIfChanged = false;
    };

    # The daemon can write only to allowed directories that exist when it starts. Each is created once,
    # so that an empty directory never replaces a share that has disappeared.
    systemd.services.blixard-paths = lib.mkIf (allowedDirectories != [ ]) {
      description = "Directories for Blixard's VMs";
      wantedBy = [ "blixard.service" ];
      before = [ "blixard.service" ];
      after = [ "remote-fs.target" ];
      serviceConfig = { Type = "oneshot"; StateDirectory = "blixard-paths"; };
      script = ''
        for dir in ${lib.escapeShellArgs allowedDirectories}; do
          ! grep -sqxF "$dir" "$STATE_DIRECTORY/seen" || continue
          [ -e "$dir" ] || install -d -o microvm -g kvm -m 0775 "$dir"
          echo "$dir" >> "$STATE_DIRECTORY/seen"
        done
      '';
    };

    systemd.services.blixard = {
      wantedBy = [ "multi-user.target" ];
      after = [ "nix-daemon.socket" ];
      unitConfig.RequiresMountsFor = ownDirectories;
      restartTriggers = [ configFile ];
      stopIfChanged = false;
      # The scripts of a runner use these, and a build is a child of the daemon.
      path = [ config.nix.package pkgs.coreutils pkgs.gnused pkgs.gnugrep pkgs.iproute2 pkgs.kmod pkgs.systemd pkgs.git config.programs.ssh.package ]
        ++ [ pkgs.e2fsprogs ] # for new volumes
        ++ [ pkgs.restic ] # for backups
        ++ cfg.hypervisors;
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
        ReadWritePaths = map (path: "-${path}") (allowedDirectories ++ ownDirectories);
        ProtectHome = "read-only"; # ssh reads the keys of root
        PrivateTmp = true;
        ProtectClock = true;
        ProtectHostname = true;
        ProtectKernelLogs = true;
        RestrictRealtime = true;
        LockPersonality = true;
        SystemCallArchitectures = "native";
        RestrictAddressFamilies = [ "AF_UNIX" "AF_INET" "AF_INET6" "AF_NETLINK" "AF_PACKET" "AF_VSOCK" ];
        DevicePolicy = "closed";
        DeviceAllow = [
          "/dev/kvm rwm"
          "/dev/net/tun rwm"
          "/dev/userfaultfd m" # Firecracker's jailer creates this node
          "/dev/fuse rw"
          "/dev/loop-control rw" # these two fill the disk of an import
          "block-loop rw"
          "/dev/vhost-net rw"
          "/dev/vhost-vsock rw"
          "/dev/vfio/vfio rw"
          "char-vfio rwm"
          "char-macvtap rw"
          "char-usb_device rw"
        ] ++ lib.optional (allowedDevices != [ ]) "block-* rwm" # the node of a volume may appear later
        ++ lib.optional offersPCIDevices "block-* r"; # to check whether the host uses a disk
      };
    };
  };
}
