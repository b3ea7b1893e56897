// Package storage has the commands for data in a cluster: volumes, disks, snapshots, images and guest kernels.
package storage
