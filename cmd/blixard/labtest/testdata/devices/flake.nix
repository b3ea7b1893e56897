# VMs with microvm.devices that need neither nixpkgs nor microvm.nix. Each has the name of its hypervisor.
{
  outputs = _:
    let
      address = "0000:01:00.0";
      vm = hypervisor: {
        config.microvm = {
          inherit hypervisor;
          vcpu = 1;
          mem = 256;
          devices = [ { bus = "pci"; path = address; } ];
          declaredRunner = derivation {
            inherit hypervisor address;
            name = "runner";
            system = "x86_64-linux";
            builder = "/bin/sh";
            args = [ "-eu" ./build.sh ];
          };
        };
        pkgs.stdenv.hostPlatform.system = "x86_64-linux";
      };
    in
    {
      nixosConfigurations = { qemu = vm "qemu"; cloud-hypervisor = vm "cloud-hypervisor"; };
    };
}
