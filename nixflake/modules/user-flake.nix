# Finds the VMs in the outputs of a user's flake. Package nixflake/eval calls each function in a process
# of its own, which limits the memory. The file uses only builtins, because a flake may have no nixpkgs.
outputs:
let
  inherit (builtins) attrNames concatLists deepSeq elem elemAt filter foldl' head intersectAttrs isAttrs isString length listToAttrs mapAttrs tail tryEval;
  first = list: if list == [ ] then null else if head list != null then head list else first (tail list);
  when = condition: value: if condition then [ value ] else [ ];

  configurations = outputs.nixosConfigurations or { };

  # Without Blixard's flake module, no types apply to this output. nixflake/eval/options.go checks the options of each VM.
  checked = kind: isValid: path: value: if isValid value then value else throw "the option ${path} must be ${kind}";
  checkedSet = checked "an attribute set" isAttrs;
  blixard = checkedSet "blixard" outputs.blixard or { };
  project = checked "a string" (name: name == null || isString name) "blixard.project" blixard.project or null;
  declared = mapAttrs (name: checkedSet "blixard.vms.${name}") (checkedSet "blixard.vms" blixard.vms or { });
  networks = mapAttrs (name: checkedSet "blixard.networks.${name}") (checkedSet "blixard.networks" blixard.networks or { });

  isPackage = found: found.type or null == "derivation";
  isGuest = found: found ? config.microvm.declaredRunner && found.config.microvm.guest.enable or true;
  hostedBy = configuration: if isGuest configuration then { } else configuration.config.microvm.vms or { };
  # The command `microvm -c` installs a VM of nixosConfigurations, which its host then names only in microvm.autostart.
  autostartedBy = configuration:
    if isGuest configuration then [ ]
    else filter (name: ! hostedBy configuration ? ${name}) configuration.config.microvm.autostart or [ ];

  # An element of microvm.vms has its system in one of three options.
  systemsIn = name: entry: [
    entry.evaluatedConfig or null
    entry.config or null
    entry.flake.nixosConfigurations.${name} or null
  ];

  # Returns a NixOS system with microvm.nix, a package, or null.
  vmIn = name: found:
    if isPackage found || isGuest found then found
    else first (map (s: if isGuest s then s else null) (systemsIn name found));

  # Returns the system of the hosts that can run a VM. With microvm.cpu, the hypervisor emulates the guest's.
  hostSystemOf = vm:
    let
      inherit (vm.config) microvm;
      platform = if microvm.cpu or null == null then "hostPlatform" else "buildPlatform";
    in
    if isPackage vm then vm.system
    else microvm.vmHostPackages.stdenv.hostPlatform.system or vm.pkgs.stdenv.${platform}.system or microvm.declaredRunner.system;

  # Returns the options of an element of microvm.vms that ask for something which Blixard does not do.
  ignoredIn = name: entry: map (option: "microvm.vms.${name}.${option}") (concatLists [
    (when (! entry.autostart or true) "autostart")
    # The default is false for a VM without `config`.
    (when (! entry.restartIfChanged or true && entry.config or null != null) "restartIfChanged")
    (when (entry.updateFlake or null != null) "updateFlake")
  ]);

  # Returns whether two NixOS systems come from one call of nixosSystem, and evaluates neither. In Nix, a function in an
  # attribute set is equal only to itself.
  isSameSystem = a: b:
    let identity = intersectAttrs { extendModules = null; }; in
    if a ? extendModules then identity a == identity b
    else a.config.microvm.declaredRunner or null == b.config.microvm.declaredRunner or null;

  # Returns whether the flake has another system with the name of an element of microvm.vms.
  hasNamesake = name: entry:
    let hosted = first (systemsIn name entry); in
    if configurations ? ${name} then hosted != null && ! isSameSystem hosted configurations.${name}
    else declared ? ${name}.systems && hosted != null;

  # The details need the system of a hosted VM, which may be broken. So `only` can limit them to some names.
  kindOf = only: configuration:
    let
      hosted = hostedBy configuration;
      selected = filter (name: only == [ ] || elem name only) (attrNames hosted);
    in
    {
      isGuest = isGuest configuration;
      isHost = ! isGuest configuration && configuration ? config.microvm.vms;
      hosted = attrNames hosted;
      autostarted = autostartedBy configuration;
      namesakes = filter (name: hasNamesake name hosted.${name}) selected;
      ignored = listToAttrs (map (name: { inherit name; value = ignoredIn name hosted.${name}; }) selected);
    };

  tapsOf = vm: filter (interface: interface.type != "user") vm.config.microvm.interfaces or [ ];

  # Finds the VM at a path of attributes. A single name stands for blixard.vms and nixosConfigurations.
  locate = path: system: rec {
    name = elemAt path (length path - 1);
    isName = length path == 1;
    entry = if isName then configurations.${name} or null else foldl' (set: key: set.${key} or null) outputs path;
    own = vmIn name entry;
    found =
      if ! isName then own
      else if declared ? ${name}.systems.${system} then declared.${name}.systems.${system}
      else if own == null || hostSystemOf own == system then own
      # A flake may export the same VM for other systems as packages.
      else first [ (vmIn name outputs.packages.${system}.${name} or null) own ];

    options = removeAttrs declared.${name} or { } [ "systems" ];
    ignored = if isName then [ ] else ignoredIn name entry;
  };
in
{
  summary = _: { inherit project networks; };

  index = _: {
    inherit project;
    declared = attrNames declared;
    configurations = attrNames configurations;
    ignored = map (name: "blixard.${name}") (attrNames (removeAttrs blixard [ "networks" "project" "vms" ]));
  };

  # Returns the names of the packages that are runners of microvm.nix.
  runners = { system }:
    let packages = outputs.packages.${system} or { }; in
    filter (name: (tryEval (packages.${name} ? canShutdown)).value) (attrNames packages);

  # Returns whether a NixOS configuration is a VM, and the names of those that it hosts.
  classify = { name, only }: kindOf only configurations.${name};

  # Is classify for a broken configuration. The usual fault is an option that does not exist, which hides all others.
  classifyBroken = { name }:
    let
      own = configurations.${name};
      unchecked = { _module.check = { _type = "override"; priority = 0; content = false; }; };
      configuration = if own ? extendModules then own.extendModules { modules = [ unchecked ]; } else own;
    in
    kindOf [ ] configuration // {
      ignored = { };
      namesakes = [ ];
      system = if isGuest configuration then hostSystemOf configuration else null;
    };

  # Evaluates the VM at a path of attributes. For a single name, the result also has that of classify.
  describe = { path, system, imports, movedTaps, ingress }:
    let
      inherit (locate path system) name entry found options ignored;
      guest =
        if isPackage found then { runner = found; config = null; }
        else import ./guest.nix { inherit name imports movedTaps ingress; configuration = found; secrets = options.secrets or [ ]; };
    in
    if found == null then kindOf [ ] entry
    else {
      isGuest = true;
      vm = { system = hostSystemOf found; inherit options ignored; } // (
        if hostSystemOf found != system then { }
        else {
          inherit (guest) config;
          derivation = guest.runner.drvPath;
          storePath = guest.runner.outPath;
          needsHugePages = found.config.microvm.hugepageMem or false;
          taps = map (tap: { inherit (tap) id; link = if tap.type == "macvtap" then tap.macvtap.link else tap.bridge or null; }) (tapsOf found);
          tapScript = found.config.microvm.binScripts.tap-up or "";
        }
      );
    };

  # These three describe what a host configures around its VMs.
  hostUnits = { name }: import ./host-units.nix configurations.${name};
  hostNetworks = { name }: import ./host-networks.nix configurations.${name}.config;
  hostTaps = { name }:
    let
      host = configurations.${name};
      hosted = mapAttrs vmIn (hostedBy host);
      vms = builtins.attrValues hosted ++ map (vm: configurations.${vm} or null) (autostartedBy host);
    in
    map (tap: tap.id) (builtins.concatMap tapsOf vms);

  # The last two functions take the argument of a describe that has failed. The fault is Blixard's if the first one
  # returns true and the second one fails. A system of flake-module.nix can't do without Blixard's modules, so its
  # empty guests take its place.
  worksWithoutModules = { path, system, ... }:
    let
      inherit (locate path system) found options ignored;
      plain = found.blixardEmptyGuests.plain or found;
    in
    found != null && ! isPackage found && deepSeq [ options ignored (hostSystemOf plain) plain.config.microvm.declaredRunner.drvPath ] true;

  tryWithModules = { path, system, imports, movedTaps, ingress }:
    let
      inherit (locate path system) name found;
      guest = import ./guest.nix { inherit name imports movedTaps ingress; configuration = found.blixardEmptyGuests.withModules or found; };
    in
    guest.isRefused || deepSeq [ guest.config guest.runner.drvPath ] true;
}
