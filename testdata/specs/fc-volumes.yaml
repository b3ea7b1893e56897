# Every kind of disk.
name: fc-volumes
hypervisor: firecracker
vcpus: 3
memory: 768MiB
nixos:
  disks:
    - {size: 2GiB, mount_point: /}
    - {path: a.img, size: 64MiB, mount_point: /srv/a}
    - {path: /srv/images/golden.raw, read_only: true, mount_point: /srv/golden}
    - {path: spare.img, size: 128MiB}
