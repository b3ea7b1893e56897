// Package cluster has the commands for a cluster as a whole: its nodes, settings, networks, events and
// users. The commands that run or change the node of this machine are in package host.
//
// Most commands send one request and print the result. A drain, a removal or a change of votes continues in
// the cluster, so its command only polls the progress, and can be interrupted safely. An eviction and a restore
// have several steps. The cluster records which of them are done, so repeating the command completes them.
package cluster
