// Package host has the commands that run, examine or change the node of this machine: serve, up, down, shutdown,
// doctor, 'node restart', and init, join, restore and rejoin of 'blixard cluster'.
//
// These commands need Linux, and no other commands may import the daemon. Two more things need the code of a host,
// so package cli passes them to the other commands: [FindNode] and [OpenBuilder].
package host
