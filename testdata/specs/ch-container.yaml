# podman, on another kernel.
name: ch-container
hypervisor: cloud-hypervisor
vcpus: 4
memory: 3GiB
interfaces:
  - tap: {bridge: br0}
nixos:
  disks:
    - {path: containers.img, size: 16GiB, mount_point: /var/lib/containers}
  kernel:
    package: linuxPackages_latest
    params: [quiet, "mitigations=off"]
  modules:
    - flake_part: container
    - inline: |
        {
          blixard.profiles.container = {
            ports = [ 8080 8443 ];
            containers.web = {
              image = "docker.io/library/nginx:stable";
              ports = [ "8080:80" ];
            };
          };
        }
