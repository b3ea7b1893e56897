// Package index has secondary indexes of the state, so that no request visits all records.
//
// A [Catalog] finds records by their labels and a few other terms. [Usage] finds the VMs that use an image or a secret,
// and the project that has a [Claim], such as a port or a name.
// Both are derived from the records: package cluster updates them with each change, and never stores them.
//
// The package does no I/O.
package index
