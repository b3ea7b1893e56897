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

  outputs = { nixpkgs, microvm, agenix, ... }:
    let
      inherit (nixpkgs) lib;
      hasShop = (lib.importJSON ./settings.json).webPort != 0;
    in
    {
      nixosConfigurations.diary = lib.nixosSystem {
        modules = [ microvm.nixosModules.microvm "${agenix}/modules/age.nix" ./diary.nix ] ++ lib.optional hasShop ./shop.nix;
      };
      blixard.vms = lib.optionalAttrs hasShop {
        diary = { interfaces = [ { network = "default"; } ]; failureAction = "rollback"; };
      };
    };
}
