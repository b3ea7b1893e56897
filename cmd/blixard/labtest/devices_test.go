package labtest

import (
	"fmt"
	"os"
	"testing"
)

// The spare devices of scripts/lab.
const (
	singleDisk = "0000:01:00.0"
	pairedDisk = "0000:02:00.0"
	pairedNIC  = "0000:02:00.1"
)

const (
	offerDevices = "BLIXARD_ALLOW=nix BLIXARD_DEVICES=disk=" + singleDisk + ",paired=" + pairedDisk + ",nic=" + pairedNIC + " "

	// The kernel numbers the disks in the order in which they respond.
	singleNode = "$(realpath /dev/disk/by-id/nvme-QEMU_NVMe_Ctrl_single)"
	pairedNode = "$(realpath /dev/disk/by-id/nvme-QEMU_NVMe_Ctrl_paired)"
	pairedLink = "$(ls /sys/bus/pci/devices/" + pairedNIC + "/net)"

	listDrivers = "cd /sys/bus/pci/devices; for d in 0000:0[12]:*; do echo $d $(readlink $d/driver) $(cat $d/driver_override); done"

	// returnDisk gives singleDisk to the host's driver.
	returnDisk = "cd /sys/bus/pci/devices/" + singleDisk + "; echo >driver_override; echo " + singleDisk + " >driver/unbind; " +
		"udevadm settle; echo " + singleDisk + " >/sys/bus/pci/drivers_probe; until [ -e /dev/disk/by-id/nvme-QEMU_NVMe_Ctrl_single ]; do sleep 1; done; udevadm settle"

	// These scripts run in a guest. readRegister prints the configuration register of the NVMe controller, which a driver
	// sets and only a reset clears. The kernel allows that only without a driver.
	loadDriver   = "modprobe nvme; for i in $(seq 60); do [ -e /dev/nvme0n1 ] || sleep 1; done"
	readRegister = `cd $(dirname $(grep -l 0x010802 /sys/bus/pci/devices/*/class)); [ ! -e driver ] || basename $PWD >driver/unbind; ` +
		`echo 1 >enable; devmem $(($(head -c 18 resource) + 0x14))`
	configured = "^0x0046" // the sizes of the queue entries
)

// An NVMe disk passes from the host through several VMs and back, and each reads what the previous one has written.
func testDevices(m machine) {
	m.ensurePackage()
	m.deleteNode()
	defer m.run(returnDisk)
	defer m.deleteNode()
	m.run(offerDevices + "blixard image load -i /lab/busybox.tar")

	m.t.Run("refusals", func(t *testing.T) { testDeviceRefusals(m.within(t)) })
	m.t.Run("spec", func(t *testing.T) { testDeviceHandover(m.within(t)) })
	m.t.Run("flake", func(t *testing.T) { testDeviceOfFlake(m.within(t)) })
}

// runWithDevice returns the command that runs a VM with a device of a kind.
func runWithDevice(vm, hypervisor, kind string) string {
	return fmt.Sprintf("blixard run -d --name %s --hypervisor %s --device %s -m 256m --network none --restart always --stop-timeout 1s "+
		"busybox:1 sleep 1000000", vm, hypervisor, kind)
}

// inGuest returns the command that runs a script, which has no single quotes, in a VM.
func inGuest(vm, script string) string { return fmt.Sprintf("blixard exec %s sh -ec '%s'", vm, script) }

// writeNote returns the command that puts a line at the start of a disk.
func writeNote(note, disk string) string {
	return fmt.Sprintf("echo %s | dd of=%s conv=fsync", note, disk)
}

func testDeviceRefusals(m machine) {
	drivers := m.run(listDrivers)
	m.run(apt + "install iproute2 >/tmp/apt.log")

	for _, use := range []struct{ kind, begin, end, want string }{
		{"disk", "mkfs.ext4 -qF " + singleNode + "; mount " + singleNode + " /mnt", "umount /mnt", "the host uses its disk /dev/nvme"},
		{"paired", "mkswap -q " + pairedNode + "; swapon " + pairedNode, "swapoff " + pairedNode, "the host uses its disk /dev/nvme"},
		{"nic", "ip link set " + pairedLink + " up", "ip link set " + pairedLink + " down", "is up on the host"},
		{"paired", "true", "true", `shares the IOMMU group \d+ with ` + pairedNIC + ", which has the host's driver e1000e"},
	} {
		m.run(use.begin)
		m.await("^device "+use.kind+": .* is not usable: .*"+use.want, "blixard node get m1 | grep ^device")
		m.expect(use.want, "! "+runWithDevice("refused", "qemu", use.kind)+"; blixard rm -f refused || true")
		m.run(use.end)
	}

	// Only the start finds a process that has opened the disk.
	m.await("^device disk: "+singleDisk+"$", "blixard node get m1 | grep ^device")
	m.expect(`of the host has opened /dev/nvme`, "exec 3<"+singleNode+"; ! "+runWithDevice("refused", "qemu", "disk")+"; blixard rm -f refused")

	if m.run(listDrivers) != drivers {
		m.t.Errorf("a refusal has changed the host; before:\n%s", drivers)
	}
}

func testDeviceHandover(m machine) {
	others := m.run(listGuests)
	next := "cloud-hypervisor"
	if !m.hasHypervisor(next) {
		m.t.Run(next, func(t *testing.T) { skipMissing(t, next) })
		next = "qemu"
	}
	// useDisk expects a controller that was reset, and leaves it configured.
	useDisk := func(vm, hypervisor, previous string) {
		m.await("", "blixard exec "+vm+" true")
		m.expect("^19000[0-9]{5}$", "ps -o uid= -p "+m.newGuest(others))
		if hypervisor != "qemu" { // whose firmware configures the controller before the guest starts
			m.expect("^0x00000000$", inGuest(vm, readRegister))
		}
		m.expect("^"+previous+"$", inGuest(vm, loadDriver+"; head -n 1 /dev/nvme0n1; "+writeNote(vm, "/dev/nvme0n1")))
		m.expect(configured, inGuest(vm, readRegister))
	}

	m.run(writeNote("host", singleNode))
	defer m.succeeds("blixard rm -f second first")
	m.await("^device disk: "+singleDisk+"$", "udevadm settle; blixard node get m1 | grep ^device")
	m.run(runWithDevice("first", "qemu", "disk"))
	useDisk("first", "qemu", "host")
	m.expect("^0:0$", "stat -c %u:%g /dev/vfio/[0-9]*")

	// The second VM waits, and a new daemon leaves the device alone.
	m.run("blixard --no-wait vm create second --hypervisor " + next +
		" --device disk -m 256m --network none --stop-timeout 1s --image busybox:1 -- sleep 1000000; systemctl restart blixard")
	m.await("has 0 free devices of the kind disk", "blixard vm explain second")
	m.await(configured, inGuest("first", readRegister))

	m.run("blixard rm -f first")
	useDisk("second", next, "first")
	m.run("blixard rm -f second")
	m.expect("^second$", returnDisk+"; head -n 1 "+singleNode)
}

func testDeviceOfFlake(m machine) {
	others := m.run(listGuests)
	m.run(apt + "install nix-bin >/tmp/apt.log; mkdir -p /etc/nix /var/tmp/devices")
	m.run(`printf 'sandbox = false\nbuild-users-group =\n' >>/etc/nix/nix.conf; systemctl restart blixard`)
	defer m.run("sed -i '$d' /etc/nix/nix.conf; sed -i '$d' /etc/nix/nix.conf")
	for _, name := range []string{"flake.nix", "build.sh"} {
		content, err := os.ReadFile("testdata/devices/" + name)
		if err != nil {
			m.t.Fatal(err)
		}
		m.run(fmt.Sprintf("cat >/var/tmp/devices/%s <<'EOF'\n%sEOF", name, content))
	}

	note := "host"
	m.run(returnDisk + "; " + writeNote(note, singleNode))
	defer m.succeeds("blixard rm -f runner")
	for _, name := range []string{"qemu", "cloud-hypervisor"} {
		if !m.hasHypervisor(name) {
			m.t.Run(name, func(t *testing.T) { skipMissing(t, name) })
			continue
		}
		m.await("^device disk: "+singleDisk+"$", "blixard node get m1 | grep ^device")
		m.run("blixard vm create -y runner --network none --stop-timeout 1s --flake path:/var/tmp/devices#" + name)
		m.await("the disk had: "+note, "blixard logs runner")
		m.expect("^microvm$", "ps -o user= -p "+m.newGuest(others))
		m.run("blixard rm -f runner")
		note = "runner of " + name
	}
	m.expect("^"+note+"$", returnDisk+"; head -n 1 "+singleNode)
}
