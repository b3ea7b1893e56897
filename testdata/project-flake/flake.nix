# VMs in the three places where users have them. TestMatrixProject replaces each @INPUT@.
{
  inputs = {
    nixpkgs.url = "@nixpkgs@";
    flake-parts = { url = "@flake-parts@"; inputs.nixpkgs-lib.follows = "nixpkgs"; };
    microvm = { url = "@microvm@"; inputs.nixpkgs.follows = "nixpkgs"; inputs.spectrum.follows = "nixpkgs"; };
    sops-nix = { url = "@sops-nix@"; flake = false; };
    agenix = { url = "@agenix@"; flake = false; };
    blixard.url = "@blixard@";
  };

  outputs = inputs:
    let
      # The evaluation fails unless the guest decrypts with the key of Blixard, and sshd has sshdKey.
      key = "/.host-key/ssh_host_ed25519_key";
      expect = identities: sshdKey: { config, lib, ... }: {
        services.openssh.enable = true;
        assertions = [{
          assertion = lib.elem key (identities config) && (lib.findFirst (key: key.type == "ed25519") null config.services.openssh.hostKeys).path == sshdKey
            && (lib.last config.microvm.volumes).image == ".host-key.img";
          message = "the host key is not used";
        }];
      };
      nixos = module: inputs.nixpkgs.lib.nixosSystem {
        modules = [ module { nixpkgs.hostPlatform = "x86_64-linux"; system.stateVersion = "25.11"; } ];
      };
    in
    inputs.flake-parts.lib.mkFlake { inherit inputs; } {
      systems = [ "x86_64-linux" ];
      imports = [ inputs.blixard.flakeModules.default ];

      blixard.project = "shop";
      blixard.modules = [ ({ inputs, ... }: { imports = [ "${inputs.sops-nix}/modules/sops" ]; }) ];
      blixard.vms.web = {
        vcpus = 2;
        store = "shared";
        memory = 1024;
        require.zone = "a";
        copies = 2;
        dependsOn.db = "healthy";
        backup = "hourly";
        domains = [ "shop.example.org" ];
        health = { tcp = { host = "10.0.0.5"; port = 80; }; interval = "5s"; };
        interfaces = [ { ports = [ { hostPort = 53; guestPort = 53; protocol = "udp"; } ]; } ];
        secrets = [ { secret = "smtp"; mode = "0400"; } ];
        networks = [ { type = "tap"; id = "vm-web"; mac = "02:00:00:00:00:01"; } { tap.id = "vm-web2"; } ];
        nixosModules = [
          { services.nginx.enable = true; sops.secrets.token.sopsFile = ./flake.nix; }
          (expect (config: config.sops.age.sshKeyPaths) key)
        ];
      };

      flake.nixosConfigurations.db = nixos {
        imports = [
          inputs.microvm.nixosModules.microvm
          "${inputs.agenix}/modules/age.nix"
          (expect (config: config.age.identityPaths) "/etc/ssh/ssh_host_ed25519_key")
        ];
        age.secrets.password.file = ./flake.nix;
        microvm = { hypervisor = "firecracker"; mem = 768; volumes = [ { image = "root.img"; mountPoint = "/"; size = 2048; } ]; };
      };

      flake.nixosConfigurations.host = nixos {
        imports = [ inputs.microvm.nixosModules.host inputs.blixard.nixosModules.blixard ];
        services.blixard = { enable = true; package = inputs.nixpkgs.legacyPackages.x86_64-linux.hello; settings.allow_paths = [ "/srv/mail" "/dev/zvol/tank" ]; };
        microvm.vms.db.flake = inputs.self;
        microvm.vms.mail.config.microvm = {
          interfaces = [ { type = "user"; id = "user0"; mac = "02:00:00:00:00:02"; } ];
          forwardPorts = [ { host.port = 2525; guest.port = 25; } ];
          shares = [
            { tag = "store"; source = "/nix/store"; mountPoint = "/nix/.ro-store"; }
            { tag = "data"; source = "/srv/mail"; mountPoint = "/var/mail"; proto = "virtiofs"; }
          ];
        };
      };

      # Updates of web, for TestMatrixSwitches.
      flake.updates = builtins.mapAttrs (_: module: inputs.self.nixosConfigurations.web.extendModules { modules = [ module ]; }) {
        none = { };
        nginx.services.nginx.serverTokens = true;
        parameter.boot.kernelParams = [ "quiet" ];
        module.boot.initrd.kernelModules = [ "xfs" ];
        script.microvm.preStart = "echo hello";
        off.system.switch.enable = false;
      };

      flake.failing.typo = nixos {
        imports = [ inputs.microvm.nixosModules.microvm ];
        assertions = [ { assertion = false; message = "the port is missing"; } ];
      };
    };
}
