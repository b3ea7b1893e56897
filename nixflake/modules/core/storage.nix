# Volumes and shares.
{ config, lib, ... }:
let
  cfg = config.blixard.vm;
  hostName = config.networking.hostName;

  volume = v:
    if v ? root then {
      image = "root.img";
      mountPoint = "/";
      inherit (v.root) size;
    } else {
      image = v.data.path;
      inherit (v.data) mountPoint readOnly;
      autoCreate = v.data.size != null;
      size = if v.data.size != null then v.data.size else 0;
    };
  volumes = map volume cfg.volumes;

  shares = cfg.shares
    ++ lib.optional (cfg.store == "shared") { tag = "nix-store"; source = "/nix/store"; mountPoint = "/nix/.ro-store"; readOnly = true; };

  readOnly = lib.filter (v: v.data.readOnly or false && v.data.mountPoint or null != null) cfg.volumes;
  images = lib.sort lib.lessThan (lib.subtractLists [ ".agent.img" ".host-key.img" ] (map (v: v.image) config.microvm.volumes));
  mounts = map (v: v.mountPoint) (lib.filter (v: v.mountPoint != null) volumes) ++ map (s: s.mountPoint) shares;

  isBelow = path: lib.any (m: m.mountPoint != null && ! m.readOnly && lib.hasPrefix "${m.mountPoint}/" path);
  # The top of a share keeps the owner that it has on the host.
  isOnMount = path: isBelow "${path}/" config.microvm.volumes || isBelow path config.microvm.shares;
  hiddenHomes = lib.filter (user: user.enable or true && user.createHome && isOnMount user.home) (lib.attrValues config.users.users);
in
{
  _class = "nixos";

  config = {
    microvm.volumes = volumes;

    microvm.shares = map
      (s: {
        inherit (s) tag source mountPoint readOnly;
        proto = "virtiofs";
      })
      shares;

    fileSystems = lib.listToAttrs (map
      (v: lib.nameValuePair v.data.mountPoint { options = [ "ro" "noload" ]; })
      readOnly
    # An update can make the image larger.
    ++ map
      (v: lib.nameValuePair v.mountPoint { autoResize = lib.mkDefault true; })
      (lib.filter (v: v.mountPoint != null && ! lib.hasPrefix "/" v.image && v.autoCreate or true) volumes)
    ++ map
      (s: lib.nameValuePair s.mountPoint { options = [ "ro" ]; })
      (lib.filter (s: s.readOnly) cfg.shares));

    # NixOS creates home directories during activation, before most volumes are mounted over them.
    systemd.tmpfiles.settings."90-blixard-homes" = lib.listToAttrs (map
      (user: lib.nameValuePair user.home { d = { user = user.name; inherit (user) group; mode = user.homeMode; }; })
      hiddenHomes);

    assertions = [
      {
        assertion = cfg.hypervisor == "firecracker" -> cfg.shares == [ ];
        message = "VM ${hostName}: Firecracker cannot share a folder of its host; use a volume, or another hypervisor.";
      }
      {
        assertion = cfg.hypervisor == "firecracker" -> cfg.store == "disk";
        message = "VM ${hostName}: Firecracker cannot share the store of its host; set store = \"disk\", or use another hypervisor.";
      }
      {
        assertion = lib.allUnique mounts;
        message = "VM ${hostName}: two volumes or shares are mounted in one place.";
      }
      {
        assertion = cfg.accounted -> images == lib.sort lib.lessThan (map (v: v.image) volumes);
        message = "VM ${hostName}: a module adds to microvm.volumes, and placement would not know; add the volume to the VM's spec.";
      }
    ];
  };
}
