{
  description = "A NixOS host of a blixard cluster";

  inputs = {
    nixpkgs.url = "github:NixOS/nixpkgs/nixos-unstable";
    blixard.url = "github:blixard/blixard";
    blixard.inputs.nixpkgs.follows = "nixpkgs";
  };

  outputs = inputs: {
    nixosConfigurations.alpha = inputs.nixpkgs.lib.nixosSystem {
      modules = [
        inputs.blixard.nixosModules.blixard
        # Yours: disks, boot loader, network.
        # ./hardware-configuration.nix
        {
          nixpkgs.hostPlatform = "x86_64-linux";
          networking.hostName = "alpha";
          system.stateVersion = "25.11";

          services.blixard = {
            enable = true;
            # For 'blixard cluster init' and 'blixard cluster join'.
            openFirewall = true;
            # With the token of 'blixard node invite NAME...' in this file, a new host joins by itself.
            # settings.invitation_file = "/run/secrets/blixard-invitation";
          };
        }
      ];
    };
  };
}
