# Returns the free pages of a guest to its host. microvm.nix's balloon reports them.
{ config, lib, options, ... }:
let
  inherit (config) microvm;
  # PCI devices and huge pages pin the memory.
  isPinned = microvm.devices != [ ] || microvm.hugepageMem or false;
  hasOwnBalloon = lib.any (lib.hasInfix "balloon") microvm.${microvm.hypervisor}.extraArgs or [ ];
  isFor = hypervisors: lib.elem microvm.hypervisor hypervisors && ! isPinned && ! hasOwnBalloon;
  belowDefault = lib.mkOverride 1400; # a guest's mkDefault has precedence
in
{
  _class = "nixos";
  key = "blixard-balloon"; # a flake may have its own copy of this module

  config = lib.mkMerge [
    (lib.optionalAttrs (options ? microvm.balloon) {
      microvm.balloon = lib.mkIf (isFor [ "qemu" "cloud-hypervisor" ]) (belowDefault true);
    })

    # microvm.nix refuses microvm.balloon under Firecracker.
    (lib.optionalAttrs (options ? microvm.firecracker.extraConfig && options ? microvm.firecracker.package) {
      microvm.firecracker.extraConfig = lib.mkIf (isFor [ "firecracker" ] && lib.versionAtLeast microvm.firecracker.package.version "1.14") {
        balloon = belowDefault { amount_mib = 0; deflate_on_oom = true; free_page_reporting = true; };
      };
    })
  ];
}
