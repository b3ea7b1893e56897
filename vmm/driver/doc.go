// Package driver defines how the runner uses a hypervisor. Each package below it implements one.
//
//	Boot ──PrepareCommand──► Command ──► shim ──► hypervisor
//	                                                  ▲ socket in the instance's Dir
//	State ◄── Session ◄──OpenMonitor──────────────────┘
//
// A [Driver] turns data into a command. The runner has already created the disks, opened the volumes
// and attached the taps that a [Boot] names. The runner also starts the command, so a driver owns no
// process.
//
// A [Session] monitors and controls one live instance. A session needs only the instance's [Dir], so a
// daemon can open one for a VM that an earlier daemon has started.
//
// Everything else is optional, and found by a type assertion:
//
//	drivers    Builder, Restorer, Receiver, TSCReporter
//	sessions   Saver, Ballooner, DiskCounter, migrate.Migrator, migrate.Target
//
// A hypervisor is not trusted. Each request has a deadline, and [DialHypervisor] verifies the peer.
package driver
