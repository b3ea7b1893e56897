# Prometheus and Grafana.
name: qemu-monitoring
hypervisor: qemu
memory: 1536MiB
interfaces:
  - tap: {bridge: br0}
nixos:
  disks:
    - {path: monitoring.img, size: 4GiB, mount_point: /var/lib/monitoring}
  modules:
    - flake_part: monitoring
    - inline: |
        {
          blixard.profiles.monitoring.targets = [ "10.0.0.2:9100" ];
          blixard.profiles.monitoring.retention = "30d";
        }
