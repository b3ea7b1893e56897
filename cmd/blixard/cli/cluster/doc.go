// Package cluster has the commands for a cluster as a whole: its nodes, settings, networks, events and
// users, and its web console. The commands that run or change the node of this machine are in package host.
package cluster
