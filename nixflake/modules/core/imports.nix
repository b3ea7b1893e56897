# Replaces shares and absolute images with volumes in the VM's directory. ../guest.nix chooses them.
# A share inside of a replaced one becomes a bind mount of its directory in that volume.
# The host fills each volume before the first start, so the runner must never create an empty one.
{ config, lib, ... }:
let
  inherit (config) microvm;
  byKind = lib.partition (entry: entry.isShare) config.blixard.imports;
  shares = byKind.right;
  images = byKind.wrong;

  # Options of 9p and virtiofs, such as trans=virtio, would keep ext4 from being mounted.
  isGeneralOption = option: option != "x-initrd.mount"
    && builtins.match "ro|rw|defaults|nofail|sync|dirsync|(no)?(atime|diratime|relatime|strictatime|lazytime|dev|suid|exec|auto)|[xX]-.*" option != null;
  canGrow = fs: lib.elem fs.fsType [ "ext3" "ext4" "btrfs" "xfs" ] && ! lib.elem "ro" fs.options;

  deviceOf = image:
    let position = lib.lists.findFirstIndex (v: v.image == image) null microvm.volumes; in
    "/dev/vd${lib.elemAt lib.lowerChars (position + (if microvm.storeOnDisk then 1 else 0))}";

  # The guest's own definitions describe a share, even those with mkForce. So the volume replaces all of them,
  # and keeps what they have amounted to.
  mountShare = { image, mountPoint, fileSystems, inner, ... }:
    let
      share = fileSystems.${mountPoint};
      # NixOS mounts paths such as /var and /etc in the initrd, even without neededForBoot.
      isEarly = entry: fileSystems.${entry.mountPoint}.neededForBoot || lib.elem "x-initrd.mount" fileSystems.${entry.mountPoint}.options;
      volume = {
        device = deviceOf image;
        fsType = "ext4";
        options = [ "defaults" ] ++ lib.filter isGeneralOption share.options;
        neededForBoot = share.neededForBoot || lib.any isEarly inner;
        inherit (share) depends;
      };
      bind = entry: let own = fileSystems.${entry.mountPoint}; in {
        ${entry.mountPoint} = lib.mkOverride 1 {
          inherit (entry) device;
          fsType = "none";
          options = [ "bind" ] ++ lib.filter isGeneralOption own.options ++ lib.optional entry.readOnly "ro";
          inherit (own) neededForBoot;
          depends = own.depends ++ [ mountPoint ];
        };
      };
      # The overlay's existing directories have their attributes in the namespace "user".
      hasUserAttributes = lib.elem microvm.writableStoreOverlay ([ mountPoint ] ++ map (entry: entry.mountPoint) inner)
        && lib.elem "userxattr" fileSystems."/nix/store".options;
    in
    lib.mkMerge ([
      { ${mountPoint} = lib.mkOverride 1 (volume // { autoResize = canGrow volume; }); }
      (lib.mkIf hasUserAttributes { "/nix/store".options = [ "userxattr" ]; })
    ] ++ map bind inner);

  growImage = { mountPoint, fileSystems, ... }:
    lib.mkIf (fileSystems ? ${mountPoint} && canGrow fileSystems.${mountPoint}) { ${mountPoint}.autoResize = lib.mkDefault true; };
in
{
  _class = "nixos";
  key = "blixard-imports";

  imports = [ ./runner.nix ];

  options.blixard.imports = lib.mkOption {
    type = lib.types.listOf lib.types.raw;
    default = [ ];
    internal = true;
    description = "Each has path, image, mountPoint, isShare, the shares inside of it, and the fileSystems of the guest without any import.";
  };

  config = {
    # An image keeps its position, and new volumes follow the guest's own, so no drive letter changes.
    blixard.runner = {
      renamedImages = lib.listToAttrs (map (entry: lib.nameValuePair entry.path entry.image) images);
      removedShares = map (entry: entry.path) (shares ++ lib.concatMap (entry: entry.inner) shares);
      volumes = map (entry: { inherit (entry) image mountPoint; size = 0; autoCreate = false; }) shares;
    };
    fileSystems = lib.mkMerge (map mountShare shares ++ map growImage images);
  };
}
