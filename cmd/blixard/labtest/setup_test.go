package labtest

import (
	"fmt"
	"slices"
	"testing"
)

const (
	apt = "DEBIAN_FRONTEND=noninteractive apt-get -qq -y --no-install-recommends -o Dpkg::Use-Pty=0 "

	// listGuests prints the ids of the processes that have a virtual CPU of KVM, except one that creates a template.
	listGuests = `find /proc/[0-9]*/fd -lname '*kvm-vcpu:0' 2>/dev/null | cut -d/ -f3 | uniq | ` +
		`while read p; do grep -qsa blixard.template /proc/$p/cmdline || echo $p; done`

	// historyProgram appends its start and its stop to /history, and never syncs that file. The stop takes
	// some of the grace period.
	historyProgram = `sh -c 'trap "sleep 3; echo stopped >>/history; exit" TERM; echo started >>/history; sleep 1000000 & wait'`
)

var hypervisors = []string{"qemu", "cloud-hypervisor", "firecracker"}

func (m machine) ensurePackage() {
	m.t.Helper()
	if !m.succeeds("command -v blixard") {
		m.run("find /lab/vmms -type f -exec install -t /usr/local/bin {} +")
		m.run(apt + "update; " + apt + "install /lab/0.0.1/blixard_amd64.deb >/tmp/apt.log")
	}
}

// ensureImage starts the node of the login, and imports busybox:1.
func (m machine) ensureImage() {
	m.t.Helper()
	m.asRoot().ensurePackage()
	if !m.succeeds("blixard image inspect busybox:1") {
		m.run("blixard image load -i /lab/busybox.tar")
	}
}

// ensureVM runs historyProgram with a volume at /data. The VM and the volume have the hypervisor's name.
func (m machine) ensureVM(hypervisor string) {
	m.t.Helper()
	m.ensureImage()
	if m.succeeds("blixard vm get " + hypervisor) {
		m.run("blixard --timeout 10m start " + hypervisor)
	} else {
		m.run(fmt.Sprintf("blixard --timeout 10m run -d --name %[1]s --hypervisor %[1]s -v %[1]s:/data -m 256m --restart always "+
			"--stop-timeout 2m busybox:1 %s", hypervisor, historyProgram))
	}
	m.await("^started$", "blixard exec "+hypervisor+" tail -n 1 /history")
}

// ensureVMs calls ensureVM for each available hypervisor, and returns the names of the VMs.
func (m machine) ensureVMs() []string {
	m.t.Helper()
	vms := slices.DeleteFunc(slices.Clone(hypervisors), func(name string) bool { return !m.hasHypervisor(name) })
	for _, vm := range vms {
		m.ensureVM(vm)
	}
	return vms
}

func (m machine) hasHypervisor(name string) bool {
	return name == "qemu" || m.succeeds("test -x /lab/vmms/"+name)
}

// forEachHypervisor runs a subtest for each hypervisor, and skips those that are missing.
func (m machine) forEachHypervisor(test func(m machine, hypervisor string)) {
	for _, name := range hypervisors {
		m.t.Run(name, func(t *testing.T) {
			if !m.hasHypervisor(name) {
				skipMissing(t, name)
			}
			test(m.within(t), name)
		})
	}
}

func skipMissing(t *testing.T, hypervisor string) {
	t.Skipf("the directory BLIXARD_VMMS has no %s", hypervisor)
}

// deleteNode makes the next command of the login a first start.
func (m machine) deleteNode() {
	m.t.Helper()
	data := "/var/lib/blixard"
	settings := "/etc/blixard/environment"
	manager := "--system"
	if m.login != "root" {
		data = "~/.local/share/blixard"
		settings = "~/.config/blixard"
		manager = "--user"
	}

	// A failed story may leave guests, and 'blixard node stop' refuses to stop those of a cluster. Later stories would fail too.
	if m.t.Failed() {
		m.succeeds("systemctl " + manager + " stop blixard-guests")
	}
	m.run(fmt.Sprintf("[ ! -e %[1]s/local.json ] || blixard node stop; rm -rf %[1]s %[2]s", data, settings))
}

// expectUndisturbed checks that a step replaces the daemon, and that the guests continue.
func (m machine) expectUndisturbed(vms []string, step func()) {
	m.t.Helper()
	const daemon = "systemctl show -P MainPID blixard"
	script := listGuests
	for _, vm := range vms {
		script += "; blixard exec " + vm + " cat /proc/sys/kernel/random/boot_id /history"
	}
	oldDaemon := m.run(daemon)
	before := m.run(script)
	step()
	if m.run(daemon) == oldDaemon {
		m.t.Error("the daemon was not restarted")
	}
	m.await("", script)
	if after := m.run(script); after != before {
		m.t.Errorf("the VMs were disturbed; before:\n%s", before)
	}
}
