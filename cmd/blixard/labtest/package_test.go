package labtest

// The package brings all that it needs to a minimal machine, and starts nothing.
func testInstall(m machine) {
	if m.succeeds("command -v qemu-system-x86_64") {
		m.t.Skip("the machine is not new")
	}
	m.ensurePackage()
	m.expect(`\b0\.0\.1\b`, "blixard version")
	m.expect("^inactive$", "systemctl show -P ActiveState blixard")
	m.run("test -s /etc/ssl/certs/ca-certificates.crt") // for registries, which the lab can't reach

	m.record("Debian", m.run("cat /etc/debian_version"))
	m.record("Linux", m.run("uname -r"))
	m.record("systemd", m.run("dpkg-query -W -f '${source:Upstream-Version}' systemd"))
	m.record("QEMU", m.run("dpkg-query -W -f '${source:Upstream-Version}' qemu-system-x86"))
	for _, name := range hypervisors[1:] {
		if m.hasHypervisor(name) {
			m.record(name, m.run(name+" --version | grep -m 1 -o 'v[0-9].*'"))
		}
	}
}

// An upgrade replaces the daemon, and disturbs no VM.
func testUpgrade(m machine) {
	m.expectUndisturbed(m.ensureVMs(), func() { m.run(apt + "install --reinstall /lab/0.0.2/blixard_amd64.deb") })
	m.expect(`\b0\.0\.2\b`, "/proc/$(systemctl show -P MainPID blixard)/exe version")
}

// A removal stops the guests as a shutdown does. A purge keeps the data, and a new installation uses them.
func testRemoveAndPurge(m machine) {
	m.ensureVM("qemu")
	m.run("blixard exec qemu sh -c 'echo removal >>/history'")
	m.run(apt + "remove blixard")
	m.expect(`\A\z`, listGuests+"; pgrep -a blixard || true")

	const listData = "find /var/lib/blixard -type f -printf '%p %s %T@\n' | sort | sha256sum"
	data := m.run(listData)
	m.expect("/var/lib/blixard", apt+"purge blixard")
	m.expect(data, listData)
	m.expect(`\A\z`, "find /etc -path '*blixard*'")

	m.ensurePackage()
	m.run("blixard start qemu")
	m.await(`^removal\nstopped\nstarted\z`, "blixard exec qemu cat /history")
	m.run("blixard node stop")
}

// The doctor accepts a machine that runs VMs, and names the remedy when QEMU is missing.
func testDoctor(m machine) {
	m.ensureImage()
	m.expect("^kvm +ok", "blixard doctor")
	m.run("mv /usr/bin/qemu-system-x86_64 /var/tmp/")
	defer m.run("mv /var/tmp/qemu-system-x86_64 /usr/bin/")
	m.expect("install.* qemu-system-x86", "! blixard doctor")
}
