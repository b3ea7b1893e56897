# Returns the definitions of systemd units in a NixOS host, except those of microvm.nix and Blixard. The merged values of
# the options would not show who has set them, and those of microvm@NAME would evaluate each guest.
# This file uses only builtins, because a flake may have no nixpkgs.
configuration:
let
  inherit (builtins) any attrNames concatLists concatMap concatStringsSep deepSeq elem filter functionArgs getContext head
    intersectAttrs isAttrs isFunction isList isPath match readFile readFileType replaceStrings stringLength substring tryEval;
  inherit (configuration) config;
  options = configuration.options or { };
  matches = pattern: text: match pattern text != null;
  eachAttribute = f: set: concatMap (name: f name set.${name}) (attrNames set);

  # The directories of the two modules, found by the files that declare their options.
  directoriesOf = pattern: option: concatLists (filter isList (map (file: match pattern (toString file)) option.declarations or [ ]));
  ownDirectories = directoriesOf "(.*/nixos-modules/host/)options\\.nix" options.microvm.vms or { }
    ++ directoriesOf "(.*/host/)blixard\\.nix" options.services.blixard.enable or { };

  # Older versions of microvm.nix export their module as a function, so its definitions carry the name of the user's file.
  # All of its services are one definition, which is the only one with both the template's command and the helper for taps.
  isOwn = { file, value, ... }:
    any (directory: substring 0 (stringLength directory) "${toString file}/" == directory) ownDirectories
    || (value ? "microvm-tap-interfaces@" && value ? "microvm@".serviceConfig.ExecStart);
  definitionsOf = kind: filter (definition: ! isOwn definition) options.systemd.${kind}.definitionsWithLocations or [ ];

  # Returns the values that remain of a definition with mkIf, mkMerge, mkForce and the like.
  resolve = value: {
    merge = concatMap resolve value.contents;
    "if" = if value.condition then resolve value.content else [ ];
    override = resolve value.content;
    order = resolve value.content;
    definition = resolve value.value;
  }.${value._type or ""} or [ value ];

  # The definition of a unit may be a module.
  bodyOf = arguments: module:
    let
      wanted = functionArgs module;
      result = module (if wanted == { } then arguments else intersectAttrs wanted arguments);
    in
    if isPath module then bodyOf arguments (import module)
    else if isFunction module then result.config or result
    else module;

  isDependency = matches ("after|before|bindsTo|conflicts|onFailure|onSuccess|partOf|requiredBy|requires|requisite|upheldBy|upholds|wantedBy|wants"
    + "|unitConfig\\.(After|Before|BindsTo|Conflicts|OnFailure|OnSuccess|PartOf|Requi.*|Upholds|Wants.*|.*Propagate.*)"
    + "|(timer|path)Config\\.Unit|socketConfig\\.Service");
  isScript = matches "script|scriptArgs|preStart|postStart|preStop|postStop|reload|text|serviceConfig\\.Exec.*|pathConfig\\..*";

  textOf = value:
    if isList value then concatStringsSep " " (map textOf (concatMap resolve value))
    else if isPath value then "${value}"
    else toString value;

  # A command may only name its script. Package eval reads those that are derivations, which a pure evaluation can't.
  optionOf = name: value:
    let
      text = if isDependency name || isScript name then textOf value else "";
      inputs = attrNames (getContext text);
      isScriptFile = path: matches ".*\\.(sh|bash|py)" path && readFileType path == "regular";
    in
    {
      inherit name;
      isDependency = isDependency name;
      text = concatStringsSep "\n" ([ text ] ++ map readFile (filter isScriptFile inputs));
      derivations = filter (matches ".*\\.drv") inputs;
    };
  optionsOf = eachAttribute (name: definition: concatMap
    (value:
      if isAttrs value && ! value ? outPath then eachAttribute (key: inner: map (optionOf "${name}.${key}") (resolve inner)) value
      else [ (optionOf name value) ])
    (resolve definition));

  # One unit that throws does not hide the others.
  unitOf = name: found:
    if (tryEval (deepSeq found true)).success then [{ inherit name; options = found; }] else [{ inherit name; isBroken = true; }];

  namedUnits = kind: suffix: definitions: concatMap
    ({ value, ... }: eachAttribute
      (name: definition:
        let
          merged = config.systemd.${kind}.${name} or { };
          arguments = { inherit name; inherit (configuration.pkgs) lib; config = merged; };
          bodies = concatMap (module: resolve (bodyOf arguments module)) (resolve definition);
        in
        unitOf "${name}${suffix}" (if merged.enable or true then concatMap optionsOf bodies else [ ]))
      value)
    definitions;

  mountName = suffix: path: replaceStrings [ "-" "/" ] [ "\\x2d" "-" ] (substring 1 (-1) path) + suffix;
  mountUnits = kind: suffix: concatMap
    (mount: unitOf (mountName suffix (toString (head (resolve mount.where)))) (optionsOf mount))
    (filter (mount: mount ? where) (concatMap ({ value, ... }: concatMap resolve value) (definitionsOf kind)));

  # NixOS derives most elements of systemd.units from the other options, in the file that declares it.
  isDerived = { file, ... }: elem (toString file) (map toString options.systemd.units.declarations or [ ]);
  withText = name: option: text: unitOf name [{ name = option; inherit text; }];
in
concatLists [
  (concatMap (kind: namedUnits "${kind}s" ".${kind}" (definitionsOf "${kind}s")) [ "service" "timer" "path" "socket" "target" "slice" ])
  (namedUnits "units" "" (filter (definition: ! isDerived definition) (definitionsOf "units")))
  (mountUnits "mounts" ".mount")
  (mountUnits "automounts" ".automount")
  (eachAttribute (path: fs: withText (mountName ".mount" fs.mountPoint or path) "options" (toString fs.options or [ ])) config.fileSystems or { })
  (withText "cron.service" "systemCronJobs" (concatStringsSep "\n" config.services.cron.systemCronJobs or [ ]))
]
