// Package cluster has the commands for a cluster as a whole: its nodes, settings, networks, events and
// users. The commands serve, up and down run nodes on this machine.
package cluster
