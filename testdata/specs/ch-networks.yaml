# Every kind of interface, and a fixed vsock address.
name: ch-networks
hypervisor: cloud-hypervisor
interfaces:
  - tap: {bridge: br0}
  - {tap: {name: tap-b}, mac: "02:00:00:00:00:0B"}
nixos:
  vsock_cid: 4242
