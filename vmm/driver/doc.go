// Package driver defines how the executor uses a hypervisor. Each package below it implements one.
//
//	Boot ──PrepareCommand──► Command ──► shim ──► hypervisor
//	                                                  ▲ socket in the instance's Dir
//	State ◄── Monitor ◄──OpenMonitor──────────────────┘
//
// A [Driver] turns data into a command. The executor has already created the disks, opened the volumes
// and attached the taps that a [Boot] names. The executor also starts the command, so a driver owns no
// process.
//
// A [Monitor] watches and controls one live instance. This connection needs only the instance's [Dir], so a
// daemon can open one for a VM that an earlier daemon has started. Each [Hypervisor] has one monitor, which
// serves images and the runners of microvm.nix alike.
//
// Everything else is optional, and found by a type assertion:
//
//	drivers    Builder, Restorer, Receiver, TSCReporter
//	monitors   Saver, Ballooner, DiskCounter, Capturer, migrate.Origin, migrate.Target
//
// A hypervisor is not trusted. Each request has a deadline, and [DialHypervisor] verifies the peer.
package driver
