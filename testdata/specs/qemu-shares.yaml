# Directories of the host.
name: qemu-shares
hypervisor: qemu
memory: 640MiB
interfaces:
  - tap: {}
shares:
  - {tag: src, source: /srv/src, mount_point: /src}
  - {tag: ro, source: /srv/data@1, mount_point: /mnt/data, read_only: true}
nixos: {}
