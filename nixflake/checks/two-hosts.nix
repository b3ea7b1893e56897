# A NixOS test of services.blixard. Two hosts form a cluster, and run a NixOS VM.
{ self, nixpkgs, microvm }:
{ hostPkgs, ... }:
let
  inherit (hostPkgs.stdenv.hostPlatform) system;

  flake = hostPkgs.writeText "flake.nix" ''
    {
      inputs.nixpkgs = { url = "path:${nixpkgs}"; flake = false; };
      inputs.microvm = { url = "path:${microvm}"; flake = false; };
      outputs = inputs: import ./project.nix "${system}" inputs;
    }
  '';

  # The hosts have no network, so their stores contain the result of the build.
  inherit (import ../modules/guest.nix {
    name = "web";
    configuration = (import ./project.nix system { inherit nixpkgs microvm; }).nixosConfigurations.web;
  }) runner;

  host = { config, ... }: {
    imports = [ self.nixosModules.blixard ];
    services.blixard = {
      enable = true;
      openFirewall = true;
      settings = {
        invitation_file = "/run/invitation";
        listen = "0.0.0.0:7946";
        advertise = "${config.networking.primaryIPAddress}:7946";
      };
    };
    nix.settings = { substitute = false; experimental-features = [ "nix-command" "flakes" ]; };
    virtualisation = {
      cores = 2;
      memorySize = 3072;
      diskSize = 8192;
      writableStoreUseTmpfs = false;
      additionalPaths = [ flake runner ];
    };
  };
in
{
  name = "blixard-two-hosts";
  nodes = { alpha = host; beta = host; };

  testScript = ''
    def await_page(host):
        host.wait_until_succeeds("curl -sf http://127.0.0.1:8080/page | grep -x hello")

    def boot_id():
        return alpha.succeed("blixard exec web cat /proc/sys/kernel/random/boot_id")

    start_all()
    alpha.wait_for_unit("blixard.service")
    beta.wait_for_unit("blixard.service")

    with subtest("join"):
        alpha.succeed("blixard cluster init")
        invitation = alpha.succeed("blixard node invite beta 2>/dev/null").strip()
        beta.succeed(f"echo {invitation} >/run/invitation")
        alpha.wait_until_succeeds("blixard node list | grep -E '^beta +Ready'")
        alpha.succeed("blixard node cordon beta")

    with subtest("deploy"):
        alpha.succeed("install -D ${flake} infra/flake.nix", "install ${./project.nix} infra/project.nix")
        alpha.succeed("nix flake lock ./infra", "blixard deploy --yes ./infra </dev/null")

    with subtest("exec and a port"):
        alpha.wait_until_succeeds("blixard exec web sh -c 'echo hello >/var/www/page'")
        await_page(alpha)

    with subtest("a live move"):
        before = boot_id()
        alpha.succeed("blixard node uncordon beta", "blixard vm migrate web --to beta")
        await_page(beta)
        assert boot_id() == before, "the guest has restarted"

    with subtest("a reboot of the host"):
        beta.shutdown()
        beta.start()
        await_page(beta)
  '';
}
