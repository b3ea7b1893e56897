// Package hostapi is the calls between nodes: both their handlers and their client.
//
//	api, vmm/executor ──► Client ── HostService, with a ticket ──► gate ──► service ──► Host
//	                       └───────────── this node itself ───────────────────────────┘
//
// Each file has one subject with both of its sides, such as logs, disks, artifacts, Nix builds, SSH host keys,
// secrets and migrations. members.go admits nodes to a cluster. The servers share the keyring that encrypts
// host keys and secrets (keyring.go), and replace it together with the CA (rekey.go).
//
// All calls are Connect procedures, except the stream of a live migration (migration.go) and the proof of
// a restore (restored.go). Raft messages and leases travel through package peer.
package hostapi
