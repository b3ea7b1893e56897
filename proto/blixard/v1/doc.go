// Package blixardv1 has the messages of Blixard's public API. Package blixardv1connect has the
// clients and handlers of its services.
//
// Most of the package is generated from its .proto files by scripts/generate.
package blixardv1
