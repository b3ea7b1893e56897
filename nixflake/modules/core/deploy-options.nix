# The options of `blixard.vms.<name>` that `blixard deploy` passes to the cluster.
# They don't change the guest.
{ lib }:
let
  inherit (lib) types;
  optional = type: description: lib.mkOption { type = types.nullOr type; default = null; inherit description; };
in
{
  replicas = optional (types.ints.between 0 1000) "The number of VMs with this system, named NAME-1, NAME-2 and so on.";
  dependsOn = optional (types.attrsOf (types.enum [ "started" "healthy" "completed" ])) ''
    Other VMs of the flake that start first, each with the state to wait for: `{ db = "healthy"; }`.
  '';
  require = optional (types.attrsOf types.str) "Labels that the VM's host must have.";
  priority = optional (types.ints.between (-1000) 1000) "VMs with a higher priority get a new host first.";
  restartPolicy = optional (types.enum [ "always" "on-failure" "never" ]) "After which ends the VM restarts (default always).";
  onHostLoss = optional (types.enum [ "wait" "replace" ]) "Whether the VM stays on a lost host, or starts elsewhere with new disks (default wait, without copies).";
  onLeaseEnd = optional (types.enum [ "suspend" "kill" ]) "What happens to the VM when its host has lost the servers for a whole lease (default suspend).";
  copies = optional (types.ints.between 1 3) "The number of hosts that keep the VM's volumes (default: unchanged, or the cluster's default-copies).";
  backup = optional types.str "When the VM is backed up: off, hourly, daily, weekly, 03:00, sun 03:00 or every 6h (default: the cluster's schedule).";
  backupSystem = optional types.bool "Whether backups contain the built system (default true). Without it, a restore needs the flake or a binary cache.";
  prebuild = optional (types.ints.between 0 16) "The number of other hosts that also keep the built system.";
  interfaces = optional (types.listOf (types.attrsOf types.anything)) ''
    Networks of the cluster and published ports, with the fields of the API: `[ { ports = [ { hostPort = 80; guestPort = 80; } ]; } ]`.
  '';
  domains = optional (types.listOf types.str) "Public names at which the ingress serves the VM with HTTPS, as NAME or NAME:PORT.";
  secrets = optional (types.listOf (types.attrsOf types.anything)) ''
    Secrets of the cluster, with the fields of the API: `[ { secret = "smtp"; mode = "0400"; } ]`.
  '';
  health = optional (types.attrsOf types.anything) ''
    The health check, with the fields of the API: `{ tcp = { host = "10.0.0.5"; port = 25; }; interval = "5s"; }`.
  '';
}
