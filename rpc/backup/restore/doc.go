// Package restore brings projects, VMs and volumes back from backups into a running cluster. It runs on a server.
//
//	planner.go    lists the repository, and starts a plan
//	choose.go     finds the backups for a name and a time
//	plan.go       decides what each VM and volume becomes; duplicate.go adapts those that get another name
//	displace.go   finds the VMs that later deploys have put in the place of those of the backup
//	kept.go       reuses the volumes that an interrupted restore has read
//	rehearse.go   tries the plan on a fork of the state, which also chooses the hosts
//	run.go        populates staged volumes, stops the VMs, puts the volumes in place, and starts the VMs
//	shares.go     decides which shares are restored, and stages and swaps them; read_share.go sends one to a client
//	system.go     writes the Nix systems into the store of a host
//	disk.go       rehearses and runs a plan for one orphaned or deleted disk, in place of a backup
//	files.go      returns and restores the files from which a project was deployed
//
// Only the steps that run.go takes change the cluster, so most refusals come before any data are read. The staged volumes
// belong to the caller's session. A restore that ends early therefore leaves the VMs and the volumes as they were, except
// for a displaced VM that had to be deleted just before the end.
//
// A restore has one of three modes:
//
//	in place   keeps all names, and replaces the VMs and volumes that have them
//	beside     creates stopped duplicates, without anything that their originals may still use
//	isolated   creates duplicates in new internal networks, and all of it ends with the session
//
// A repository is not trusted. Each record from it enters the state through a command, which checks it.
package restore
