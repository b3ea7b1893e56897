// Package gate identifies the caller of each request, and checks its rights.
//
// A caller proves a key, a token, or its user id at the Unix socket (caller.go). The gate asks the
// state (authorize.go) whether the caller has the right that the path requires (rights.go).
// The check is repeated while the request is open (recheck.go). The gate reads no bodies,
// so a handler checks with Require what depends on the content. A change carries the credential into
// the log (submit.go), and Apply decides again. Each answer is reduced to what its caller may read (reduce.go).
//
// A host has no state, and accepts only its servers, its local users, and nodes with a ticket of the
// leader (ticket.go). Nodes recognize each other by their keys (members.go). docs/spec/security.md describes the whole.
//
// # Tickets
//
// A ticket lets one key request one object from one host. It is valid for a minute of logged time, which each Grant
// carries to the host, or until the host has a new leader. The host renews the ticket of another host's open request
// every 2 s, and ends the request when the leader refuses or the ticket expires. The leader issues these tickets:
//
//   - For an image: to a host that has a VM with this image, or is the target of its move.
//   - For a Nix system or derivation: to a host that must keep it and lacks it, at a host that has it. The host of a
//     flake's VM also receives one for the flake's source node.
//   - For the disks of an offline move: to the target, at the source.
//   - For the transfer of a live move: to the source, at the target.
//   - For exec, cp, consoles, logs, the data of volumes and snapshots, and writes to the Nix store: to servers, which
//     check their users.
//
// Three cases need no ticket:
//
//   - A node that is a server applies the same rules to its own state, also for the VMs that it runs.
//   - A host without a lease serves the servers in its last Grant.
//   - These servers can always read a host's metrics, manage its orphaned disks, ask which store paths it has, and let
//     it evaluate flakes.
package gate
