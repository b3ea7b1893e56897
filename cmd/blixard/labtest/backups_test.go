package labtest

import (
	"fmt"
	"testing"
)

// twoDiskWriter appends a line to the writable layer, and then one to the volume. So at each moment, the first file has as
// many lines as the second, or one more.
const twoDiskWriter = `sh -c ': >/first; : >/data/second; ` +
	`(while sleep 1; do echo >>/first; sync; echo >>/data/second; sync; done) </dev/null >/dev/null 2>&1 &'`

// The service saves and restores running guests of each hypervisor, with Debian's restic. The machine has ext4, so
// cloud-hypervisor and Firecracker write through proxies.
func testBackups(m machine) {
	m.ensurePackage()
	m.deleteNode() // a VM gets its proxies at its start
	defer m.deleteNode()
	m.run(apt + "install restic >/tmp/apt.log; rm -rf /var/backups/blixard ~/.config/blixard/recovery-sheet*.txt")
	m.ensureImage()
	m.run("blixard backup enable /var/backups/blixard")

	m.forEachHypervisor(func(m machine, vm string) {
		m.ensureVM(vm)
		defer m.run("blixard stop " + vm) // the machine has one core
		checkBackupAndRestore(m, vm)
	})
	m.t.Run("power-cut", func(t *testing.T) { testPowerCut(m.within(t)) })
}

func checkBackupAndRestore(m machine, vm string) {
	const fileMiB = 24
	exec := "blixard exec " + vm + " "
	m.run(exec + fmt.Sprintf("dd if=/dev/urandom of=/data/file bs=1M count=%d", fileMiB))
	m.run(exec + twoDiskWriter)
	m.run("blixard backup create " + vm)

	// The tracking of changes outlasts the daemon. The guest does not sync this write, so the backup has to.
	m.run("systemctl restart blixard")
	m.await("", exec+"dd if=/dev/urandom of=/data/file bs=4k seek=1000 count=1 conv=notrunc")
	checksum := m.run(exec + "md5sum /data/file")
	m.run("blixard backup create " + vm)

	list := "blixard backup list -o json " + vm
	if backups := m.run(list); matches("paused|power failure", backups) {
		m.t.Error("a backup has paused the guest for a copy, or has not frozen its file systems")
	}
	readMiB := m.integer(list+" | grep read_bytes | tail -n 1 | tr -cd 0-9") >> 20
	m.record("MiB that the second backup read under "+vm, fmt.Sprint(readMiB))
	if readMiB >= fileMiB {
		m.t.Error("the second backup has read the unchanged data")
	}

	m.run(exec + "rm /data/file")
	m.run("blixard backup restore vm/" + vm)
	m.await("", exec+"true")
	m.expect("^"+checksum+"$", exec+"md5sum /data/file")
	first := m.integer(exec + "cat /first | wc -l")
	second := m.integer(exec + "cat /data/second | wc -l")
	if second == 0 || (first != second && first != second+1) {
		m.t.Errorf("the disks are not of one moment: the files have %d and %d lines", first, second)
	}
}
