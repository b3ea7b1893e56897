// Package access decides what users and nodes may do. A certificate only states who the caller is.
//
//   - Each command of a user requires a [Right], which [RightFor] derives from the command and the records that it affects.
//   - A VM whose spec needs an admin is closed to editors, with all that it uses: see [IsPrivileged] and [IsGuarded].
//   - What belongs to a project also requires the right [Deploy]: see [ProjectClaimOf] and [ProjectOf].
//   - A host has no state to decide by. So a request between hosts carries a ticket of the leader, for [CheckTicket].
//   - A host may read only the secrets of its own VMs: see [SecretView].
//
// Package rpc/gate identifies callers, and enforces these decisions. The package does no I/O.
package access
