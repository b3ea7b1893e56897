// Package userspace carries the packets of a host without root. Only QEMU can be attached to it.
//
//	QEMU ── link ──┐
//	QEMU ── link ──┼── route ── wireguard-go ── other hosts
//	               │
//	          gVisor's TCP/IP stack: names, the way out, published ports and health probes
//	               │
//	          sockets of the host
//
// A packet between two VMs is passed on unchanged, if both are on one network. Every other connection ends in the
// stack, and continues as an ordinary socket of this process. So a guest reaches only what the router opens for it.
// Those connections end with the router, and connections between VMs survive its restart.
//
// A packet for a service bypasses the stack too, and gets the address of a replica (translate.go). The router keeps these
// translations in memory, so its restart can end such a connection.
//
// Guests see the same gateway as on a host with root, and other hosts see the same tunnel.
//
// The design is that of containers/gvisor-tap-vsock, with the same stack. The switch and forwarders of that
// library support only IPv4 and one subnet, dial every address, and stall all guests while one is paused.
package userspace
