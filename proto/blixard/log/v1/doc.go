// Package logv1 has the internal messages of a cluster: the commands of the log, the records of the
// replicated state, and the messages between nodes. Clients use package blixardv1 instead.
//
// Most of the package is generated from its .proto files by scripts/generate. [Encode] gives equal
// messages equal bytes, which the hash of the state requires.
package logv1
