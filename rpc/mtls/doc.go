// Package mtls has the keys, certificates and tokens of nodes and users, and opens their connections.
//
// All connections use TLS 1.3. A user verifies a server by the cluster's CA. A node verifies each
// caller, and each node that it calls, by the hash of its public key. docs/security.md has the reasons.
package mtls
