# Returns what the cluster's secrets would hide in a guest, as a list of sentences. `secrets` is that option of blixard.vms.
{ config, secrets }:
let
  inherit (builtins) attrValues concatMap elem filter isList isString;
  inherit (import ./mounts.nix) clean isAbsolute isWithin;
  readOption = import ./core/read-option.nix config;
  directory = "/run/secrets";

  # nixflake/eval/options.go reports an entry of another form.
  nameOf = secret: if elem (secret.path or null) [ null "" ] then secret.secret or null else secret.path;
  names = filter isString (map nameOf (if isList secrets then secrets else [ ]));
  files = map (name: clean (if isAbsolute name then name else "${directory}/${name}")) names;

  # sops-nix keeps each file under its name, even if a link gives it another path.
  sopsFiles = option: directoryOf: concatMap (file: [ "${directoryOf file}/${file.name}" file.path ]) (attrValues (readOption option { }));
  ownFiles = sopsFiles "sops.secrets" (secret: if secret.neededForUsers or false then "${directory}-for-users" else directory)
    ++ sopsFiles "sops.templates" (_: "${directory}/rendered")
    ++ map (secret: secret.path) (attrValues (readOption "age.secrets" { }));
  collides = file: builtins.any (own: isWithin file (clean own) || isWithin (clean own) file) ownFiles;

  # The agent mounts a tmpfs over a directory that is not in memory.
  mountPoints = map (mount: clean (toString mount.mountPoint or "")) (config.microvm.shares or [ ] ++ config.microvm.volumes or [ ]);
in
if files == [ ] then [ ]
else map (file: "a secret of the cluster would hide one of sops-nix or agenix at ${file}: give one of them another name or path") (filter collides files)
  ++ (if elem directory mountPoints then [ "the secrets of the cluster would hide the share or volume at ${directory}: mount that elsewhere" ] else [ ])
