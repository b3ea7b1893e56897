# The guest of testNixOS, which replaces each @NAME@.
{
  inputs = {
    nixpkgs.url = "@nixpkgs@";
    microvm.url = "@microvm@";
    microvm.inputs.nixpkgs.follows = "nixpkgs";
    microvm.inputs.spectrum.follows = "nixpkgs"; # needed only for graphics
  };

  outputs = { nixpkgs, microvm, ... }: {
    blixard.vms.greeter.interfaces = [ { ports = [ { hostPort = 8084; guestPort = 80; } ]; } ];

    nixosConfigurations.greeter = nixpkgs.lib.nixosSystem {
      modules = [
        microvm.nixosModules.microvm
        {
          networking.hostName = "greeter";
          nixpkgs.hostPlatform = "x86_64-linux";
          system.stateVersion = "25.11";
          nix.enable = false;
          networking.firewall.enable = false;
          # Each of these takes many seconds with nested KVM.
          services.logrotate.enable = false;
          security.enableWrappers = false;
          systemd.oomd.enable = false;
          systemd.services."serial-getty@ttyS0".enable = false;
          boot.kernelParams = [ "systemd.show_status=error" ];

          microvm.hypervisor = "@hypervisor@";
          microvm.volumes = [ { image = "var.img"; mountPoint = "/var"; size = 64; } ];

          systemd.sockets.greet = {
            wantedBy = [ "sockets.target" ];
            listenStreams = [ "80" ];
            socketConfig.Accept = true;
          };
          systemd.services."greet@" = {
            serviceConfig.StandardInput = "socket";
            script = ''
              while read -r line && [ "$line" != $'\r' ]; do :; done
              echo hello from NixOS
            '';
          };

          # Only an orderly shutdown runs this.
          systemd.services.farewell = {
            wantedBy = [ "multi-user.target" ];
            serviceConfig = { RemainAfterExit = true; StandardOutput = "journal+console"; };
            preStop = "echo goodbye from NixOS";
          };
        }
      ];
    };
  };
}
