# Keeps the cluster's secrets in /run/secrets when sops-nix, or agenix with that secretsDir, replaces the directory.
# Each activation of theirs points the link at a new generation, and deletes the old one with the agent's files in it.
# The agent has saved a copy (cmd/blixard-guest/service.go), from which it writes them again before any unit restarts.
{ lib, options, pkgs, ... }:
let
  restore = pkgs.writeShellScript "blixard-restore-secrets" ''
    [ ! -e /run/blixard-agent/secrets.json ] || exec /run/blixard-agent/blixard-agent restore-secrets
  '';

  # With systemd-sysusers or userborn, a service installs their secrets. A drop-in has no effect without its unit.
  dropInFor = service: pkgs.writeTextDir "lib/systemd/system/${service}.service.d/blixard.conf" ''
    [Service]
    ExecStartPost=${restore}
  '';
in
{
  _class = "nixos";
  key = "blixard-secrets"; # a flake may have its own copy of this module

  config = lib.optionalAttrs (options ? sops.secrets || options ? age.secrets) {
    # Snippets run in the order of their names, and a dependency on a snippet that doesn't exist is an error.
    system.activationScripts.zz-blixard-secrets = {
      text = "${restore}";
      # Even a dry activation of sops-nix deletes /run/secrets if that is not yet a link.
      supportsDryActivation = true;
    };
    systemd.packages = map dropInFor [ "sops-install-secrets" "agenix-install-secrets" ];
  };
}
