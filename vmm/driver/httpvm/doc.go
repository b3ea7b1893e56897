// Package httpvm has what the drivers of cloud-hypervisor and Firecracker share.
//
// Both hypervisors serve HTTP on a Unix socket, and send no events. A driver implements [API] with a
// [Client], and [Open] turns that into a monitor. The monitor polls the guest's state, serializes the
// requests that change it, and limits how long a snapshot may stall.
package httpvm
