# Classifies the shares and volumes of a guest. The argument of mountsOf is config.microvm.
let
  inherit (builtins) any concatStringsSep elem filter foldl' genList elemAt isString length match split storeDir stringLength substring;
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

  # Returns the fields of each MicrovmMount, and as `spelling` its source as the flake has written it.
  mountsOf = microvm:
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
            else if any (other: isWithin source other || isWithin other source) others then "nested"
            else ownObstacle;
        };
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
    in
    map ofVolume (filter (v: isOnHost v.image) volumes) ++ map ofShare (filter (s: ! isInStore s.source) shares);
}
