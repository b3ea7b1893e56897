// Package isolate limits what a hypervisor, or a guest that has escaped into it, can do on its host.
//
// Each limit is independent of the others, and a host applies those that it supports:
//   - [Users] gives each VM a user of its own, and [WithAccess] the few paths and devices that it needs.
//   - [LimitsOf] bounds memory, CPU and processes, which package cgroup enforces.
//   - [AllowedPaths] are the host directories that a spec may name.
//   - [RefuseVMs] keeps the processes of VMs away from the daemon's socket.
package isolate
