# An ordinary flake with a microvm.nix VM, for the stories in cmd/blixard/e2e/nixos_story_test.go.
# They replace each @NAME@, and write settings.json. host-key is the guest's SSH key, for which secret.age is encrypted.
{
  inputs = {
    nixpkgs.url = "@nixpkgs@";
    microvm.url = "@microvm@";
    microvm.inputs.nixpkgs.follows = "nixpkgs";
    microvm.inputs.spectrum.follows = "nixpkgs"; # needed only for graphics
    agenix = { url = "@agenix@"; flake = false; };
  };

  outputs = { nixpkgs, microvm, agenix, ... }: {
    nixosConfigurations.diary = nixpkgs.lib.nixosSystem {
      modules = [ microvm.nixosModules.microvm "${agenix}/modules/age.nix" ./diary.nix ];
    };
  };
}
