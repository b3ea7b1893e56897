# Every kind of interface, and a fixed vsock address.
name: qemu-networks
hypervisor: qemu
interfaces:
  - tap: {bridge: br0}
  - {tap: {name: tap-b}, mac: "02:00:00:00:00:0B"}
  - user: {}
nixos:
  vsock_cid: 4242
