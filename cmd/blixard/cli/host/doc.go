// Package host has the commands that run, examine or change the node of this machine: 'blixard serve', 'blixard doctor',
// restart, stop and stop-vms of 'blixard node', and init, join, restore, rejoin and dev of 'blixard cluster'.
//
// These commands need Linux, and no other commands may import the daemon. So package cli passes [FindNode]
// to the other commands.
package host
