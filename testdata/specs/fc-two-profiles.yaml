# Two profiles in one VM, and values of both overridden.
name: fc-two-profiles
hypervisor: firecracker
vcpus: 2
memory: 2560MiB
interfaces:
  - tap: {bridge: br0}
nixos:
  disks:
    - {path: www.img, size: 1GiB, mount_point: /var/www}
    - {path: db.img, size: 4GiB, mount_point: /var/lib/postgresql}
  modules:
    - flake_part: webserver
    - flake_part: database
    - inline: |
        { lib, ... }:
        {
          services.postgresql.enableTCPIP = false;
          blixard.profiles.database.openFirewall = false;
          networking.firewall.allowedTCPPorts = lib.mkForce [ 443 ];
          services.nginx.virtualHosts.localhost.root = "/srv/site";
        }
