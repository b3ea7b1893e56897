{
  description = "A microVM";

  inputs = {
    nixpkgs.url = "github:NixOS/nixpkgs/nixos-unstable";
    flake-parts.url = "github:hercules-ci/flake-parts";
    flake-parts.inputs.nixpkgs-lib.follows = "nixpkgs";
    microvm.url = "github:microvm-nix/microvm.nix";
    microvm.inputs.nixpkgs.follows = "nixpkgs";
    blixard.url = "github:blixard/blixard";
    blixard.inputs.nixpkgs.follows = "nixpkgs";
    blixard.inputs.flake-parts.follows = "flake-parts";
    blixard.inputs.microvm.follows = "microvm";
  };

  # nix run .#web starts it here; blixard deploy on a cluster.
  outputs = inputs: inputs.flake-parts.lib.mkFlake { inherit inputs; } {
    systems = [ "x86_64-linux" "aarch64-linux" ];
    imports = [ inputs.blixard.flakeModules.default ];

    blixard.vms.web = {
      hypervisor = "qemu";
      memory = 1024;
      modules = [
        inputs.blixard.nixosModules.webserver
        # The console has a shell, and root has no password with which anybody could log in.
        { services.getty.autologinUser = "root"; }
      ];
    };
  };
}
