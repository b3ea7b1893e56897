# Written by blixard from the spec of a VM: change the spec, not this file.
{
  inputs.source.url = "github:me/infra?dir=vms";

  outputs = { source, ... }:
    let
      vms = import ./blixard-modules/user-flake.nix source;
      vm.name = "theirs";
      vm.attribute = "web";
      vm.reserved = builtins.fromJSON "{}";
    in
    {
      packages.x86_64-linux."theirs" = (vms "x86_64-linux").runner vm;
      packages.aarch64-linux."theirs" = (vms "aarch64-linux").runner vm;
    };
}
