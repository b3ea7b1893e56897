# Written by blixard from the spec of a VM: change the spec, not this file.
{
  inputs.source.url = "path:./source";

  outputs = { source, ... }:
    let
      vms = import ./blixard-modules/user-flake.nix source;
      vm.name = "packed";
      vm.attribute = "packed";
      vm.reserved = builtins.fromJSON "{}";
    in
    {
      packages.x86_64-linux."packed" = (vms "x86_64-linux").runner vm;
      packages.aarch64-linux."packed" = (vms "aarch64-linux").runner vm;
    };
}
