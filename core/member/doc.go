// Package member decides what follows when the nodes of a cluster join, reboot and leave.
//
// A member can hold three things, and each needs a safe handover:
//   - A server has a vote. A [Group] changes the voters one at a time, so that any two quorums overlap.
//   - One boot of a host has its leases, for an epoch. [PreviousBoot] decides when the next boot may have them.
//   - All servers share keys. After [Evict], they get new ones that the evicted server never receives.
//
// Each decision depends only on the state, so a new leader continues the work of the old one. The package does no I/O.
package member
