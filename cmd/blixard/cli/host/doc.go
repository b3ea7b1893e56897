// Package host has the commands that run, examine or change the node of this machine: serve, up, down, shutdown,
// doctor, 'node restart', and init, join, restore and rejoin of 'blixard cluster'.
//
// These commands need Linux, and no other commands may import the daemon. So package cli passes [FindNode]
// to the other commands.
package host
