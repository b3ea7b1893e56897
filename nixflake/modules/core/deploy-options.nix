# The options of `blixard.vms.<name>` that `blixard deploy` passes to the cluster.
# They don't change the guest. Their names and types are those of the API, which TestOptionTypesMatchAPI checks.
{ lib }:
let
  inherit (lib) types;
  optional = type: description: lib.mkOption { type = types.nullOr type; default = null; inherit description; };
  required = type: description: lib.mkOption { inherit type description; };
  submodule = options: types.submodule { inherit options; };
  duration = types.strMatching "([0-9]+([.][0-9]+)?(ms|s|m|h))+" // { description = "duration such as 5s or 1m30s"; };

  port = submodule {
    address = optional types.str "An address of a host, or a floating address (default: all).";
    hostPort = optional types.port "The port of the host that clients connect to.";
    guestPort = required types.port "The port on which the guest listens.";
    protocol = optional (types.enum [ "tcp" "udp" ]) "The protocol (default tcp).";
    count = optional (types.ints.between 1 65535) "The number of consecutive ports (default 1).";
    hostMode = optional types.bool "Whether other hosts refuse outside clients, whose addresses the guest would not see (default false).";
  };

  bandwidth = submodule {
    bytesPerSecond = required (types.ints.between 8192 1099511627776) "The average rate.";
    burstBytes = optional (types.ints.between 65536 1073741824) "The data that may pass at once after a pause (default: that of 50 ms).";
  };

  interface = submodule {
    network = optional types.str "A network of the cluster, or none (default: default).";
    address = optional types.str "An address of the network (default: the first free one).";
    mac = optional types.str "The MAC address (default: derived from the VM's uid).";
    aliases = optional (types.listOf types.str) "More names of the VM in the network.";
    ports = optional (types.listOf port) "Published ports, which each host forwards to the guest.";
    receive = optional bandwidth "The limit for traffic to the guest.";
    send = optional bandwidth "The limit for traffic from the guest.";
  };

  secret = submodule {
    secret = required types.str "The name of the secret.";
    path = optional types.str "The file below `/run/secrets` (default: the name of the secret).";
    uid = optional types.ints.u32 "The user id of the file's owner (default 0).";
    gid = optional types.ints.u32 "The group id of the file (default 0).";
    mode = optional types.str "The permissions of the file in octal digits (default 0444).";
  };

  endpoint = {
    host = optional types.str "An IP address (default: the VM's first address).";
    port = required types.port "The port to connect to.";
  };

  request = endpoint // {
    path = optional types.str "The path of the request (default `/`).";
    status = optional (types.ints.between 100 599) "The expected status (default: any from 200 to 399).";
  };

  command.argv = required (types.listOf types.str) "The program and its arguments.";

  health = submodule {
    process = optional (submodule { }) "With `{ }`, the VM is healthy while it runs.";
    agent = optional (submodule { }) "With `{ }`, the agent in the guest must answer.";
    tcp = optional (submodule endpoint) "A port that must accept connections.";
    http = optional (submodule request) "An HTTP request that must succeed.";
    command = optional (submodule command) "A command in the guest that must exit with 0.";
    startPeriod = optional duration "Failures do not count during this time after a start (default 30s, or 0s with command).";
    startInterval = optional duration "Only with command: the interval during the start period (default 5s).";
    interval = optional duration "The time between two checks (default 10s, or 30s with command).";
    timeout = optional duration "The time after which a check fails (default 5s, or 30s with command).";
    healthyThreshold = optional (types.ints.between 1 100) "Successes in a row after which the VM is healthy (default 1).";
    unhealthyThreshold = optional (types.ints.between 1 100) "Failures in a row after which the VM is unhealthy (default 3).";
  };
in
{
  replicas = optional (types.ints.between 0 1000) "The number of VMs with this system, named NAME-1, NAME-2 and so on.";
  dependsOn = optional (types.attrsOf (types.enum [ "started" "healthy" "completed" ])) ''
    Other VMs of the flake that start first, each with the state to wait for: `{ db = "healthy"; }`.
  '';
  failureAction = optional (types.enum [ "rollback" "pause" ]) ''
    With rollback, a failed deploy returns the VM to its earlier system even if it has data, which stay as they are.
    With pause, a failure of this VM rolls no restarted VM back. By default, only VMs without data return.
  '';
  require = optional (types.attrsOf types.str) "Labels that the VM's host must have.";
  priority = optional (types.ints.between (-1000) 1000) "VMs with a higher priority get a new host first.";
  restartPolicy = optional (types.enum [ "always" "on-failure" "never" ]) "After which ends the VM restarts (default always).";
  onHostLoss = optional (types.enum [ "wait" "replace" ]) "Whether the VM stays on a lost host, or starts elsewhere with new disks (default wait, without copies).";
  onLeaseEnd = optional (types.enum [ "suspend" "kill" ]) "What happens to the VM when its host has lost the servers for a whole lease (default suspend).";
  cpuModel = optional types.str "QEMU's CPU model, such as EPYC-v3,+ibpb, for live moves between different CPUs. It replaces microvm.cpu (default: the host's CPU).";
  copies = optional (types.ints.between 1 3) "The number of hosts that keep the VM's volumes (default: unchanged; for a new VM on three machines 2, or the cluster's default-copies).";
  scratchVolumes = optional (types.listOf types.str) ''
    The images of new volumes that are empty at each boot, and have no copies or backups: `[ "scratch.img" ]`.
  '';
  backup = optional types.str "When the VM is backed up: off, hourly, daily, weekly, 03:00, sun 03:00 or every 6h (default: the cluster's schedule).";
  backupExclude = optional (types.listOf types.str) "The shares and the images of the host that backups leave out, each by its mount point or its source.";
  backupSystem = optional types.bool "Whether backups contain the built system (default true). Without it, a restore needs the flake or a binary cache.";
  prebuild = optional (types.ints.between 0 16) "The number of other hosts that also keep the built system.";
  interfaces = optional (types.listOf interface) ''
    Networks of the cluster and published ports: `[ { ports = [ { hostPort = 80; guestPort = 80; } ]; } ]`.
  '';
  domains = optional (types.listOf types.str) "Public names at which the ingress serves the VM with HTTPS, as NAME[:PORT][/PATH], or with HTTP after http://.";
  secrets = optional (types.listOf secret) ''
    Secrets of the cluster: `[ { secret = "smtp"; mode = "0400"; } ]`.
  '';
  health = optional health ''
    The health check, with one of process, agent, tcp, http and command: `{ tcp = { host = "10.0.0.5"; port = 25; }; interval = "5s"; }`.
  '';
}
