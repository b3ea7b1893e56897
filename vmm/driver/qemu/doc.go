// Package qemu boots images with QEMU, on the machine types microvm and q35.
//
// The whole VM is configured on the command line. A [Monitor] keeps one QMP connection, reconnects when
// it breaks, and learns of changes through events. The monitor supports everything optional: balloons,
// snapshots, captures for backups, and live migration. A VM can also start from a template (template.go).
//
// The monitor acts on its own in three cases:
//   - The monitor repeats a press of the power button until the guest has ended, because a booting guest misses it (button.go).
//   - The monitor pauses a guest while the host's disk is full, and resumes it afterwards (space.go).
//   - The monitor resets an emulated guest that hangs without a timer (timer.go).
//
// Package microvm uses the functions in device.go for the QEMU of a Nix runner, which gets the same monitor.
package qemu
