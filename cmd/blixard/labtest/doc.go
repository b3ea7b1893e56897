// Package labtest tests the Debian package on whole machines with systemd and KVM, which scripts/lab
// provides. The tests run only through scripts/test-machines.
//
// A story is a function in the table of TestMachines, and sends shell commands to machines:
//
//	m := bootMachine(t, 1)
//	m.ensureVM("qemu")
//	m.reboot()
//	m.await("^started$", "blixard exec qemu cat /history")
//
// A boot takes minutes, so all stories share their machines. Each story ensures what it needs, and can
// therefore run alone. A story undoes changes that would disturb others.
//
// The script puts these files in /lab of each machine:
//
//	0.0.1/blixard_amd64.deb   the package; apt finds its dependencies in a local repository
//	0.0.2/blixard_amd64.deb   the same source with a higher version
//	busybox.tar               the container image busybox:1
//	vmms/                     the programs of BLIXARD_VMMS
//	executor.test, cache/       the conformance suite, and its guest
package labtest
