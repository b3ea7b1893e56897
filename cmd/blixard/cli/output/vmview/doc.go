// Package vmview describes the API's VMs for people: a table, notes on the status, rates of usage, and the
// differences between two specs. The package makes no calls.
package vmview
