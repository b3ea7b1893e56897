# The outputs of the flake that two-hosts.nix deploys. The inputs are plain directories, so the
# result is the same inside and outside of the test.
system: { nixpkgs, microvm, ... }: {
  nixosConfigurations.web = import "${nixpkgs}/nixos/lib/eval-config.nix" {
    inherit system;
    modules = [
      "${microvm}/nixos-modules/microvm"
      {
        networking.hostName = "web";
        networking.firewall.allowedTCPPorts = [ 80 ];
        system.stateVersion = "25.11";
        microvm = {
          volumes = [ { image = "www.img"; mountPoint = "/var/www"; size = 64; } ];
          interfaces = [ { type = "user"; id = "user0"; mac = "02:00:00:00:00:01"; } ];
          forwardPorts = [ { host.port = 8080; guest.port = 80; } ];
        };
        services.nginx = { enable = true; virtualHosts.web.root = "/var/www"; };
      }
    ];
  };
}
