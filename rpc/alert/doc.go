// Package alert finds the problems of a cluster that need a person, and sends them to a webhook.
//
//	state ──► Collect ──► tracker: has it lasted? ──► Post ──► the keys of the delivered alerts, in the state
//
// An alert is derived from the state, and not from an event, so none is lost while the leader changes or the receiver is
// down. The leader sends an alert before it records the delivery, so the receiver gets each one at least once.
//
// Some alerts also use measurements, such as those of rpc/condition and rpc/ingress. A server without a quorum can record
// nothing, so it sends that alert itself (OfServer).
package alert
