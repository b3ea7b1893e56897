// Package cluster has the commands for a cluster as a whole: its nodes, settings, networks, events and
// users. It also has the commands that run nodes on this machine: serve, up and down.
package cluster
