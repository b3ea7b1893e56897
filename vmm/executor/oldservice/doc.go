// Package oldservice keeps the host module of microvm.nix from starting a VM that Blixard has taken over.
//
// A block is a condition on each unit of the VM, so systemd skips every start: at a boot, by a timer, by a dependency
// or by 'microvm -uR'. It needs no daemon. No single place outlasts everything, so a block has two parts, and either is enough:
//
//	/etc/systemd/system.control/UNIT.d/zz-blixard-block.conf    a drop-in whose condition is its own absence
//	DATA/blocked/NAME                                           a file that the module services.blixard makes a condition
//
// The drop-ins outlast the data directory and the module, and that directory is writable on NixOS, unlike
// /etc/systemd/system. The file serves a NixOS host whose /etc is read-only, or is created again at each boot.
// Nothing relies on either: the host asks systemd for the files of each unit, and reads their conditions.
//
// # Invariants
//
//  1. A take-over copies and starts only after it has blocked the units, and has then found them inactive. With the
//     other order, a timer could start the service between the check and the block.
//  2. A block is lifted only if no VM of the cluster could run beside the service, and no take-over has claimed it since.
//  3. A cluster neither claims nor lifts the block of another one, whose VM may run on a host that it doesn't know.
//
// Suppose that mail was taken over as the VM with the uid 1-7, and was deleted. For 'node unblock', a server first reads the
// block, which names 1-7. It then finds no such VM in the current state (cluster.State.CheckUnblock), and sends Lift with
// 1-7. Meanwhile a user takes mail over again, as 1-9. If that claim comes first, the block names 1-9, and Lift fails. If
// Lift comes first, the claim blocks the units again, and then finds out whether they have started in between.
package oldservice
