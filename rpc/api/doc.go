// Package api implements the public API, which docs/spec/api.md describes. IngressService, RestoreService and
// RecoveryService are in rpc/ingress, rpc/backup/restore and rpc/backup/recovery.
//
// Each other service has a file with its name, and gets only the dependencies that it uses. A handler
// reads a frozen state from the backend.Store (page.go), or turns its request into one command for
// the gate.Submitter (change.go). Data that only a host has comes from the hostapi.Client. Package
// resource converts between the messages of the API and the records of the state.
//
// The gate has checked the caller's right to a method before the handler runs. Handlers return plain
// errors, and package rpc converts them. The context of a stream ends when the node stops.
package api
