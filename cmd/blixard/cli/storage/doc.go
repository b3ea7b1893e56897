// Package storage has the commands for data in a cluster: volumes, disks, snapshots, secrets, images and guest kernels.
//
// A command sends its change with a request id, waits for the result unless --no-wait is set, and prints the
// resource. The commands in docker.go have the flags and the output of Docker.
package storage
