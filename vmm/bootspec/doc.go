// Package bootspec interprets the parts of a VM's spec that a host reads to boot it: the root disk,
// the writable layer, the Nix store share, and the directories that an operator allows. The package also
// interprets the containers of a pod, own disks, domains, secrets, CPU models, reservations and the options of a guest.
//
// The cluster validates and schedules a spec with the same functions, so both sides agree. The
// package is pure: it has no I/O, clock, goroutines or randomness.
package bootspec
