// Package vmspec decides whether the spec of a VM, a network or a volume is valid, and what a
// valid one needs.
//
// The Validate functions return nil, or an error that names the field, the reason and the
// remedy. They see nothing but the spec: whether the cluster has the named volumes, and a host
// with enough memory, is decided by [core/cluster].
//
// There is one file for each part of a spec. vmspec.go has what all VMs have in common, and name.go and
// path.go the forms of names and paths.
//
// [core/cluster]: https://pkg.go.dev/github.com/blixard/blixard/core/cluster
package vmspec
