# Written by blixard from the spec of a VM: change the spec, not this file.
{
  inputs.source.url = "git+https://example.org/infra";

  outputs = { source, ... }:
    let
      vms = import ./blixard-modules/user-flake.nix source;
      vm.name = "path";
      vm.attribute = "packages.x86_64-linux.web-1";
      vm.reserved = builtins.fromJSON "{\"memory_mib\":256}";
    in
    {
      packages.x86_64-linux."path" = (vms "x86_64-linux").runner vm;
      packages.aarch64-linux."path" = (vms "aarch64-linux").runner vm;
    };
}
