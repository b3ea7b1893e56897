# Classifies the shares and volumes of a guest. The argument of mountsOf is config.microvm.
let
  inherit (builtins) all any concatStringsSep elem filter foldl' genList elemAt isString length match partition split storeDir stringLength substring;
in
rec {
  isAbsolute = path: substring 0 1 path == "/";

  # Returns the shortest spelling of a path, as Go's path.Clean does. unsupported.nix refuses a relative path with "..".
  clean = path:
    let
      dropLast = list: if list == [ ] then [ ] else genList (elemAt list) (length list - 1);
      step = parts: part: if part == ".." then dropLast parts else if elem part [ "" "." ] then parts else parts ++ [ part ];
      joined = concatStringsSep "/" (foldl' step [ ] (filter isString (split "/" path)));
    in
    if isAbsolute path then "/${joined}" else if joined == "" then "." else joined;

  # Reports whether a clean path is dir, or below it.
  isWithin = dir: path:
    if dir == "/" then isAbsolute path
    else if dir == "." then ! isAbsolute path
    else substring 0 (stringLength dir + 1) "${path}/" == "${dir}/";

  isInStore = path: isWithin storeDir (clean path);
  isOnHost = path: isAbsolute path && ! isInStore path;

  # Reports whether the source of a mount is below that of another.
  isInside = outer: inner: inner.source != outer.source && isWithin outer.source inner.source;

  # Returns where the guest sees the directory of an inner share, below the mount point of the outer one.
  pathThrough = outer: inner: clean "${outer.mount_point}/${substring (stringLength outer.source) (-1) inner.source}";

  # Returns the fields of each MicrovmMount, and as `spelling` its source as the flake has written it. mountPoints has
  # those of all file systems of the guest.
  #
  # A share inside of another has the obstacle "nested". The outer one has no obstacle only if each inner one can become a
  # bind mount of its volume. Inner shares come last, so that a message about the first share names one that can be imported.
  mountsOf = microvm: mountPoints:
    let
      shares = microvm.shares or [ ];
      volumes = microvm.volumes or [ ];
      sources = map (s: clean s.source) shares ++ map (v: clean v.image) volumes;

      mapsOwners = share:
        if share.proto or "9p" == "9p" then elem (share.securityModel or "none") [ "mapped" "mapped-file" ]
        else any (arg: match ".*--(translate-[ug]id|[ug]id-map|xattrmap).*" arg != null)
          (share.extraArgs or [ ] ++ microvm.virtiofsd.extraArgs or [ ]);

      mount = { spelling, kind, entry, ownObstacle }:
        let
          source = clean spelling;
          others = filter (other: other != source) sources;
        in
        {
          inherit source spelling kind;
          mount_point = toString (entry.mountPoint or null);
          read_only = entry.readOnly or false;
          obstacle =
            if entry.readOnly or false then "read-only"
            else if isWithin "/dev" source then "device"
            else if length sources - length others > 1 then "mounted-twice"
            else if any (other: isWithin other source) others then "nested"
            else if ! canHold { inherit source kind; mount_point = toString (entry.mountPoint or null); } then "nested"
            else ownObstacle;
        };

      canHold = outer:
        let
          inner = filter (isInside outer) (map ofShare bindableShares);
          isUnique = share: length (filter (source: source == share.source) sources) == 1;
          top = clean outer.mount_point;

          # A mount below the outer one hides the directory of a share, unless it shows the same files with the same rights.
          showsSame = share: point: any
            (other: clean other.mount_point == point && point == pathThrough outer other && (! other.read_only || share.read_only))
            inner;
          hides = share: point: point != top && isWithin top point && isWithin point (pathThrough outer share) && ! showsSame share point;
          canBind = share: isUnique share && ! isWithin (clean share.mount_point) top && ! any (hides share) (map clean mountPoints);

          contained = filter (source: isInside outer { inherit source; }) sources;
        in
        contained == [ ] || (outer.kind != "image" && ! elem outer.source [ "." "/" ] && length inner == length contained && all canBind inner);
      bindableShares = filter (share: ! isInStore share.source && ! mapsOwners share) shares;

      ofShare = share: mount {
        spelling = share.source;
        kind = share.proto or "9p";
        entry = share;
        ownObstacle = if mapsOwners share then "mapped-owners" else "";
      };
      ofVolume = volume: mount {
        spelling = volume.image;
        kind = "image";
        entry = volume;
        ownObstacle = if volume.imageType or "raw" != "raw" then "not-raw" else "";
      };
      dataShares = map ofShare (filter (s: ! isInStore s.source) shares);
      byDepth = partition (share: any (outer: outer.obstacle == "" && isInside outer share) dataShares) dataShares;
    in
    map ofVolume (filter (v: isOnHost v.image) volumes) ++ byDepth.wrong ++ byDepth.right;
}
