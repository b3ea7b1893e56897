# Adds Blixard's modules to a NixOS system with microvm.nix. Each of `imports` has a path, which is a share's
# source or an absolute image, and the image of the volume that replaces it. `secrets` is that option of blixard.vms.
# `movedTaps` has the ids, and `ingress` the value, of the fields of InterfaceChanges.
# This file uses only builtins, because a flake may have no nixpkgs.
{ name, configuration, imports ? [ ], secrets ? [ ], movedTaps ? [ ], ingress ? null }:
let
  inherit (builtins) any concatMap concatStringsSep elem filter;
  inherit (import ./mounts.nix) clean isInside mountsOf pathThrough;

  additions = [
    ./core/agent.nix
    ./core/balloon.nix
    ./core/boot-report.nix
    ./core/dhcp.nix
    ./core/firecracker.nix
    ./core/host-key.nix
    ./core/imports.nix
    ./core/ingress.nix
    ./core/interface-name.nix
    ./core/packages.nix
    ./core/runner.nix
    ./core/switch.nix
  ];

  # An import that is not possible is left out, and Config.Record reports it.
  original = configuration.config;
  mountPoints = builtins.attrNames original.fileSystems or { };
  mounts = mountsOf original.microvm mountPoints;
  resolve = { path, image, ... }:
    let
      isTaken = any (v: clean v.image == image) original.microvm.volumes or [ ];
      isImportable = mount: mount.source == clean path && mount.obstacle == "" && ! isTaken;
    in
    map (mount: mount // { inherit image; inner = filter (isInside mount) mounts; }) (filter isImportable mounts);
  imported = concatMap resolve imports;

  importsModule.blixard.imports = map
    (mount: {
      inherit (mount) image;
      path = mount.spelling;
      mountPoint = mount.mount_point;
      isShare = mount.kind != "image";
      fileSystems = original.fileSystems or { };
      inner = map
        (share: { path = share.spelling; mountPoint = share.mount_point; readOnly = share.read_only; device = pathThrough mount share; })
        mount.inner;
    })
    imported;

  # A module that decides by the guest's settings reads them here, if the guest may derive them from that decision.
  originalModule._module.args.blixardOriginal = original;
  ingressModule._module.args.blixardIngress = ingress;

  extended =
    if configuration ? extendModules then configuration.extendModules { modules = [ importsModule originalModule ingressModule ] ++ additions; }
    else configuration;
  withoutTaps =
    if movedTaps == [ ] || ! configuration ? extendModules then extended
    else extended.extendModules { modules = [ (import ./moved-taps.nix extended movedTaps) ]; };
  inherit (withoutTaps.config) microvm;

  reasons =
    if configuration ? extendModules || (imported == [ ] && movedTaps == [ ] && ingress == null) then
      import ./unsupported.nix microvm ++ import ./secret-conflicts.nix { inherit (extended) config; inherit secrets; }
    else [ "its configuration has no extendModules, so a share can't become a volume, and no interface can change: use nixpkgs.lib.nixosSystem" ];
  unlessRefused = value: if reasons == [ ] then value else throw "Blixard can't run the VM ${name}: ${concatStringsSep "; " reasons}";

  # The value of the option also has Blixard's lines, which its definitions lack.
  preStart = concatStringsSep "\n" configuration.options.microvm.preStart.definitions or [ microvm.preStart or "" ];

  failsOwnAssertion = any
    ({ file, value, ... }: elem file (map toString additions) && any (entry: ! entry.assertion) value)
    extended.options.assertions.definitionsWithLocations or [ ];
in
{
  runner = unlessRefused microvm.declaredRunner;
  config = unlessRefused (import ./config.nix { inherit microvm mountPoints imported; } // {
    activation = import ./activation.nix extended;
    guest_interfaces = map (i: { inherit (i) type; id = i.id or ""; mac = i.mac or ""; }) original.microvm.interfaces or [ ];
    static_addresses = if original.microvm.interfaces or [ ] == [ ] then [ ] else import ./addresses.nix original;
    pre_start = builtins.unsafeDiscardStringContext preStart;
  });
  # Blixard rejects the guest on purpose, so a failure of the other two is not a fault of its modules.
  isRefused = reasons != [ ] || failsOwnAssertion;
}
