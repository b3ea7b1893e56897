// Package guestconn holds a host's connections to its guests.
//
// A hypervisor accepts one connection at a time on the socket of an agent or a console. So [Agents] and
// [Consoles] keep one connection for each socket, share it between all callers, and close it when it is
// idle. Callers name a guest by its run directory, and need no state of their own.
//
// Health probes and the resync of a restored guest use these connections. [CausedByHost] separates the
// failures of the host from those of the guest.
package guestconn
