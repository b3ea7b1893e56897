// Package cloudhv boots images with cloud-hypervisor. The whole VM is configured on the command line,
// so a daemon crash cannot leave it half configured.
//
// cloud-hypervisor reboots a guest within the same process. Blixard ends the process instead, and
// leaves the restart to the VM manager: see events.go.
//
// In a live migration the monitors of both hosts speak the hypervisor's protocol themselves: see send.go and receive.go.
package cloudhv
