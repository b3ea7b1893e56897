// Package client simulates the users and operators of a cluster. A [Pool] has all those of one world.
//
// A client runs one [Operation] at a time, through any server. Without a response, the client retries at
// another server with the same request id. After a few attempts (for an operator, a minute) it gives up,
// and the outcome stays unknown. [Pool.History] records the start, end and result of each operation, for
// checkers. It omits those that were denied for lack of permission.
//
// A client decides on a command of the log. With Workload.PublicAPI, it sends the call that stands for that command
// (package public). A command that no call expresses, or that has no credential, goes directly to the node.
//
// Two clients share one principal. Request ids contain the last revision that the client received,
// and never depend on its clock.
//
// # Kinds of clients
//
// A [Workload] selects among these:
//
//	workload.go          share a few VMs and volumes, and draw their specs (specs.go)
//	explorer.go          use each operation and field of the log's schema
//	containers.go        pull and run container images
//	pods.go              run pods, and start and stop their containers
//	copies.go            run VMs whose disks and volumes have copies
//	tenants.go           compete for ports, domains, secrets and volumes
//	importer.go          turn the shares of flakes into disks
//	switcher.go          update flakes without a reboot
//	meddler.go           change what is in transition
//	sessions.go          use sessions, and abandon some
//	backup_restores.go   restore the VMs and volumes of other clients
//	access.go            manage users, and try what they may not
//	package deployer     deploy a project
//	package backups      enable and take scheduled backups
//
// Each machine also has an [Operator], who adds, removes or replaces it when a fault asks for that.
package client
