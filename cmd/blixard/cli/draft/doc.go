// Package draft turns what a user has written into a spec that the API accepts.
//
// A draft comes from a spec file, from flags, or from an existing VM. Kernels, disks and flakes are
// still references, such as local paths. [Prepare] uploads them, and evaluates the flake.
// [Flake] is the way of every command from a flake to the hosts.
package draft
