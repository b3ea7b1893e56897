# Inspects a NixOS guest without building it. The argument has config, options and pkgs.
{ config, options, pkgs, ... }:
let
  inherit (pkgs) lib;
  inherit (config) microvm;

  # The runner, with the text of microvm-run and of Firecracker's configuration in place of their paths.
  source = lib.findFirst (lib.hasSuffix "/nixos-modules/microvm/options.nix") null (map toString options.microvm.vcpu.declarations);
  inline = pkgs // {
    writeShellScript = name: text: lib.optionalString (lib.hasSuffix "-microvm-run" name) "\n${text}";
    writers.writeJSON = _: builtins.toJSON;
  };
  script = (import "${dirOf source}/../../lib/runner.nix" {
    pkgs = inline;
    microvmConfig = microvm // { inherit (config.networking) hostName; vmHostPackages = inline; };
    inherit (config.system.build) toplevel;
  }).buildCommand;
  command = lib.findFirst (lib.hasPrefix "exec -a ") "" (lib.splitString "\n" (builtins.unsafeDiscardStringContext script));

  # What the command line must contain, for each device that a file system can name.
  disks = lib.optional microvm.storeOnDisk { image = "microvm-store-disk"; label = "nix-store"; } ++ microvm.volumes;
  sources = lib.listToAttrs (lib.concatLists (lib.imap0
    (i: disk: [ { name = "/dev/vd${lib.elemAt lib.lowerChars i}"; value = disk.image; } { name = "/dev/disk/by-label/${toString disk.label}"; value = disk.image; } ])
    disks))
  // lib.listToAttrs (map (share: { name = share.tag; value = "tag=${share.tag}"; }) microvm.shares)
  // { "/dev/disk/by-uuid/626c6978-6172-642d-686f-73742d6b6579" = ".host-key.img"; };

  inInitrd = fs: fs.neededForBoot || lib.elem fs.mountPoint [ "/" "/nix" "/nix/store" "/var" "/var/log" "/var/lib" "/etc" ];
  fileSystems = lib.partition inInitrd
    (lib.filter (fs: ! lib.elem fs.fsType [ "tmpfs" "overlay" ] && ! lib.elem "bind" fs.options) (lib.attrValues config.fileSystems));
  isAttached = fs: sources ? ${fs.device} && lib.hasInfix sources.${fs.device} command;
  canStopBoot = fs: lib.elem fs.fsType config.boot.blacklistedKernelModules && ! lib.elem "noauto" fs.options
    || fs.mountPoint == "/.host-key" && ! lib.elem "nofail" fs.options;

  # Activation runs before the other file systems are mounted. systemd-tmpfiles and services run afterwards.
  services = map (service: service.serviceConfig) (lib.filter (service: service.enable) (lib.attrValues config.systemd.services));
  directories = map (service: toString service.WorkingDirectory or "") services
    ++ map (user: user.home) (lib.filter (user: user.createHome) (lib.attrValues config.users.users))
    ++ map (host: toString host.root) (lib.optionals config.services.nginx.enable (lib.attrValues config.services.nginx.virtualHosts));
  createdLate = map (service: map (dir: "/var/lib/${dir}") (lib.splitString " " (toString service.StateDirectory or ""))) services
    ++ map (builtins.match "d +'?([^' ]+).*") config.systemd.tmpfiles.rules
    ++ map lib.attrNames (lib.attrValues config.systemd.tmpfiles.settings);
  isHidden = dir: lib.any (fs: lib.hasPrefix "${fs.mountPoint}/" dir) fileSystems.wrong && ! lib.elem dir (lib.flatten createdLate);
in
{
  inherit script;
  problems = map (fs: "the initrd waits for ${fs.device}, which is not on the command line") (lib.filter (fs: ! isAttached fs) fileSystems.right)
    ++ map (fs: "${fs.mountPoint} can stop the boot") (lib.filter canStopBoot fileSystems.right)
    ++ lib.optional (microvm.devices == [ ] && builtins.match ".*free.page.reporting.*" command == null) "no balloon reports free pages"
    ++ map (dir: "nothing creates ${dir} after its volume is mounted") (lib.unique (lib.filter isHidden directories));
}
