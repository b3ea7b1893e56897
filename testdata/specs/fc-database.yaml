# PostgreSQL with a database of its own, all of / on a volume.
name: fc-database
hypervisor: firecracker
vcpus: 2
memory: 4GiB
interfaces:
  - tap: {}
nixos:
  disks:
    - {size: 8GiB, mount_point: /}
  modules:
    - flake_part: database
    - inline: |
        { pkgs, ... }:
        {
          blixard.profiles.database = {
            package = pkgs.postgresql_17;
            databases = [ "app" ];
            backup = true;
          };
          services.postgresql.settings.shared_buffers = "512MB";
        }
