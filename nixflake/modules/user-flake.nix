# Finds the VMs of a user's flake. The flakes that Blixard writes import this file
# (nixflake/userflake.go). It uses only builtins, because a flake may have no nixpkgs.
source: system:
let
  inherit (builtins) attrNames attrValues concatMap concatStringsSep elem elemAt filter foldl' head isString length split substring tail toJSON;

  # The modules that each guest gets.
  additions = [
    ./core/agent.nix
    ./core/balloon.nix
    ./core/boot-report.nix
    ./core/dhcp.nix
    ./core/firecracker.nix
    ./core/host-key.nix
    ./core/runner.nix
  ];

  configurations = source.nixosConfigurations or { };
  declared = source.blixard.vms or { };
  hostedBy = host: configurations.${host}.config.microvm.vms or { };

  first = list: if list == [ ] then null else if head list != null then head list else first (tail list);
  isGuest = found: found ? config.microvm.declaredRunner && found.config.microvm.guest.enable or true;

  # Returns a NixOS system with microvm.nix, a package, or null.
  vmIn = name: found:
    if found.type or null == "derivation" || isGuest found then found
    # An element of microvm.vms has its system in one of three options.
    else first (map (s: if isGuest s then s else null) [
      found.evaluatedConfig or null
      found.config or null
      found.flake.nixosConfigurations.${name} or null
    ]);

  find = attribute:
    let
      path = filter isString (split "\\." attribute);
      name = elemAt path (length path - 1);
      configuration = configurations.${name} or null;
      native = configuration.pkgs.stdenv.hostPlatform.system or system == system;
      found = first (map (vmIn name) (
        if length path > 1 then [ (foldl' (set: key: set.${key} or null) source path) ]
        else [
          declared.${name}.systems.${system} or null
          (if native then configuration else null)
          source.packages.${system}.${name} or null
          configuration
        ] ++ map (host: (hostedBy host).${name} or null) (attrNames configurations)
      ));
      extended = if found ? extendModules then found.extendModules { modules = additions; } else found;
      microvm = extended.config.microvm;
      reasons = import ./unsupported.nix microvm;
    in
    if found == null then
      throw "the flake has no microVM ${attribute} for ${system} in blixard.vms, nixosConfigurations, microvm.vms or packages.${system}"
    else if ! isGuest found then { runner = found; config = null; }
    else if reasons != [ ] then throw "Blixard can't run the VM ${name}: ${concatStringsSep "; " reasons}"
    else { runner = microvm.declaredRunner; config = configOf microvm; };

  # Returns a nixflake.Config.
  configOf = microvm:
    let
      absolute = path: substring 0 1 path == "/";
      volumes = microvm.volumes or [ ];
      hotplug = microvm.hotplugMem or 0;
      # Under cloud-hypervisor, the runner passes hotplugMem also as the size of the boot memory.
      boot = if microvm.hypervisor == "cloud-hypervisor" && hotplug > 0 then hotplug else microvm.mem;
      # The settings that may give the guest other disks.
      extraStorage = {
        qemu = filter (matches "--?(drive|blockdev|hd[a-d]|pflash|fsdev|virtfs|object|readconfig)") microvm.qemu.extraArgs or [ ];
        cloud-hypervisor = filter (matches "--(disk|fs|pmem|device).*") microvm.cloud-hypervisor.extraArgs or [ ];
        firecracker = map (d: d.path_on_host) (filter (d: ! d.is_read_only or false) microvm.firecracker.extraConfig.drives or [ ]);
      }.${microvm.hypervisor} or [ ] ++ (if isOwnScript microvm.extraArgsScript or null then [ "extraArgsScript" ] else [ ]);
      isCopyable = v: v.autoCreate or true && ! v.readOnly or false && ! absolute v.image && v.imageType or "raw" == "raw";
      # Each host has these files.
      isEverywhere = path: elem path [ ".agent.img" ".host-key.img" ] || matches "${builtins.storeDir}(/.*)?" path;
      isOwnScript = script: script != null && ! matches ''printf %s "[$][{]BLIXARD_QEMU_ARGS:-}"'' script;
      matches = pattern: text: builtins.match pattern text != null;
      # QEMU's guests share the vsock addresses of their host, so an address is reserved like the name of a tap.
      vsock = if microvm.hypervisor == "qemu" && microvm.vsock.cid or null != null then [ "vsock${toString microvm.vsock.cid}" ] else [ ];
    in
    {
      inherit (microvm) hypervisor;
      vcpus = microvm.vcpu;
      memory_mib = boot + hotplug;
      disk_mib = foldl' (sum: v: if v.autoCreate or true && ! absolute v.image then sum + v.size else sum) 0 volumes;
      store = builtins.storeDir;
      # A credential that is not a string is a path, which Nix copies to the store.
      paths = map (v: v.image) volumes ++ map (s: s.source) microvm.shares or [ ] ++ filter isString (attrValues microvm.credentialFiles or { });
      writable = map (v: v.image or v.source) (filter (v: ! v.readOnly or false) (volumes ++ microvm.shares or [ ]))
        ++ map (d: d.path) microvm.devices or [ ] ++ extraStorage;
      volumes = map (v: { inherit (v) image; size_mib = v.size; }) (filter isCopyable volumes);
      other_storage = filter (path: ! isEverywhere path) (map (v: v.image or v.source) (filter (v: ! isCopyable v) volumes ++ microvm.shares or [ ]))
        ++ map (d: d.path) microvm.devices or [ ] ++ filter (path: ! elem path (map (v: v.image) volumes)) extraStorage
        ++ filter (path: isString path && ! absolute path) (attrValues microvm.credentialFiles or { });
      host_volumes = filter absolute (map (v: v.image) (filter (v: ! v.readOnly or false) volumes));
      has_interfaces = microvm.interfaces or [ ] != [ ];
      host_interfaces = map (i: i.id) (filter (i: elem i.type [ "tap" "macvtap" ]) microvm.interfaces or [ ]) ++ vsock;
      host_links = concatMap (i: { macvtap = [ i.macvtap.link ]; bridge = [ i.bridge ]; }.${i.type} or [ ]) microvm.interfaces or [ ];
      needs_bridge_helper = builtins.any (i: i.type == "bridge") microvm.interfaces or [ ];
      pci_devices = map (d: d.path) (filter (d: d.bus == "pci") microvm.devices or [ ]);
      ports = map (p: { address = p.host.address; host = p.host.port; guest = p.guest.port; udp = p.proto == "udp"; })
        (filter (p: p.from == "host") microvm.forwardPorts or [ ]);
    };
in
{
  # Returns the runner of a VM, if the VM uses what the cluster has reserved for it.
  runner = { name, attribute, reserved }:
    let
      vm = find attribute;
      differences = concatMap
        (key: if vm.config.${key} == reserved.${key} then [ ]
          else [ "${key} is ${toJSON vm.config.${key}} in the flake and ${toJSON reserved.${key}} in the spec" ])
        (attrNames reserved);
    in
    if vm.config == null || differences == [ ] then vm.runner
    else throw "VM ${name}: ${concatStringsSep ", " differences}; 'blixard vm update ${name} --flake REF' reads the flake again";

  # Each of the following is evaluated by a process of its own, which limits the memory.
  index = lock: {
    project = source.blixard.project or null;
    declared = attrNames declared;
    configurations = attrNames configurations;
    lockedRef =
      let inherit (lock.nodes.${lock.nodes.${lock.root}.inputs.source}) locked; in
      if locked.type == "path" then null
      else builtins.flakeRefToString (removeAttrs locked [ "lastModified" "revCount" ]);
  };

  # Returns the attributes of the VMs that a NixOS configuration is or hosts.
  attributesIn = name:
    if isGuest configurations.${name} then [ name ]
    else map (vm: "nixosConfigurations.${name}.config.microvm.vms.${vm}")
      (filter (vm: ! isGuest configurations.${vm} or null) (attrNames (hostedBy name)));

  describe = name: attribute:
    let vm = find attribute; in {
      inherit (vm) config;
      derivation = vm.runner.drvPath;
      storePath = vm.runner.outPath;
      options = removeAttrs declared.${name} or { } [ "systems" ];
    };
}
