# The .deb and the .rpm. scripts/package runs nfpm in a directory with the tree "usr" and this directory.
# For arm64, it first removes the lines that end with the comment "for VMs".
name: blixard
version: ${VERSION}
version_schema: none
release: "1"
arch: ${ARCH}
section: admin
priority: optional
maintainer: The Blixard authors <blixard@users.noreply.github.com>
homepage: https://github.com/blixard/blixard
description: |-
  microVMs on one machine or on a cluster
  Blixard runs container images, NixOS configurations and kernels as virtual
  machines. It chooses a host for each VM and keeps the VM running. Two instances
  of a VM never run.

contents:
  - {src: usr, dst: /usr, type: tree}
  - {src: packaging/blixard.toml, dst: /etc/blixard/blixard.toml, type: config|noreplace, file_info: {mode: 0644}}
  - {dst: /etc/blixard, type: dir}
  - {src: changelog.Debian.gz, dst: /usr/share/doc/blixard/changelog.Debian.gz, packager: deb}
  - {src: packaging/lintian-overrides, dst: /usr/share/lintian/overrides/blixard, packager: deb, file_info: {mode: 0644}}

scripts:
  postinstall: packaging/hooks/postinstall
  preremove: packaging/hooks/preremove
  postremove: packaging/hooks/postremove

overrides:
  deb:
    depends:
      - ca-certificates
      - e2fsprogs # for VMs
      - qemu-system-x86 # for VMs
      - systemd
      # Guests boot a kernel of their host. The generic kernel is first, because the host may boot it too.
      - linux-image-amd64 | linux-image-cloud-amd64 | linux-image-generic | linux-image # for VMs
    recommends: [libpam-systemd, restic, openssh-client]
    suggests: [virtiofsd, nix-bin] # for VMs
  rpm:
    depends: [ca-certificates, e2fsprogs, /usr/bin/qemu-system-x86_64, systemd, kernel]
    recommends: [restic, openssh-clients]
    suggests: [virtiofsd]

deb:
  compression: gzip
rpm:
  buildhost: reproducible
  compression: gzip
