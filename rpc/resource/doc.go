// Package resource converts the records of the replicated state to the resources of the public API.
//
// Records change between versions, but other programs depend on resources. So resources contain no
// internals, such as epochs, incarnations or logged times.
//
// A caller who may not change a resource gets it reduced (reduce.go): its text is hidden, except in the fields of listed.go.
package resource
