# nginx on another port, its files on a volume of their own.
name: qemu-webserver
hypervisor: qemu
memory: 1GiB
interfaces:
  - tap: {bridge: br0}
nixos:
  disks:
    - {path: www.img, size: 512MiB, mount_point: /var/www}
  modules:
    - flake_part: webserver
    - inline: |
        {
          blixard.profiles.webserver.port = 8080;
          services.nginx.recommendedGzipSettings = false;
        }
