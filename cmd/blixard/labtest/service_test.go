package labtest

import "fmt"

// createProcess starts the node of the login without booting a guest.
const createProcess = "BLIXARD_ALLOW=process blixard vm create sleeper --process -- /bin/sleep infinity"

// Root's service gets the caller's settings of serve, and none of its secrets.
func testSettings(m machine) {
	m.ensurePackage()
	m.deleteNode()
	defer m.deleteNode()
	m.run("HTTPS_PROXY=http://alice:password@127.0.0.1:3128 BLIXARD_KVM=no GITHUB_TOKEN=secret BLIXARD_MOVED=true " + createProcess)
	const environment = `tr '\0' '\n' </proc/$(systemctl show -P MainPID blixard)/environ`
	m.expect("^HTTPS_PROXY=http://alice:password@127.0.0.1:3128$", environment)
	m.expect("--kvm no", "blixard node get m1")
	m.expect(`\A\z`, environment+" | cat - /etc/blixard/environment | grep -E 'TOKEN|MOVED' || true")
	m.asUser().expect(`\A\z`, "{ systemctl show blixard; systemctl cat blixard; grep -rs '' /etc/blixard; } | grep alice:password || true")
}

// The nodes of root and of a user return by themselves after a power cut that follows their first start.
func testPowerCutAfterFirstStart(m machine) {
	m.ensurePackage()
	logins := []machine{m.asUser(), m}
	for _, login := range logins {
		login.deleteNode()
	}
	m.cutPowerAfter(func() {
		for _, login := range logins {
			login.run(createProcess)
		}
		m.run("sleep 6") // ext4 has now committed the names of new files, but not their content
	})
	m.await("^2$", "pgrep -c -f '^/bin/sleep infinity'")
	for _, login := range logins {
		login.run("blixard rm -f sleeper")
	}
	m.asUser().run("blixard node stop")
}

func testDaemonRestart(m machine) {
	vms := m.ensureVMs()
	m.expectUndisturbed(vms, func() { m.run("systemctl restart blixard") })
	m.expectUndisturbed(vms, func() { m.run("blixard node restart") })
}

// A host whose QEMU hangs once while the daemon starts runs VMs without another restart.
func testSlowQEMU(m machine) {
	m.ensureImage()
	m.run(`cat >/usr/local/bin/qemu-system-x86_64 <<'END'
#!/bin/sh
[ "$1" = --version ] && rm /run/slow-qemu 2>/dev/null && exec sleep 600
exec /usr/bin/qemu-system-x86_64 "$@"
END
chmod +x /usr/local/bin/qemu-system-x86_64`)
	defer m.run("rm /usr/local/bin/qemu-system-x86_64; systemctl restart blixard")
	m.run("touch /run/slow-qemu; systemctl restart blixard")
	m.await("", "test ! -e /run/slow-qemu")
	m.await("^QEMU [0-9]", "blixard node get m1")
	m.expect("^booted$", "blixard run --rm -m 256m --hypervisor qemu busybox:1 echo booted")
}

// The node of a user gets cgroups from systemd, as a service and in a scope. So it can suspend its VMs.
func testUserCgroups(m machine) {
	const (
		suspends = `blixard node get m1 -o json | grep '"freezes"'`
		inScope  = "systemd-run --user --scope -p Delegate=%s blixard serve >/dev/null 2>&1 & trap 'kill $!; wait' EXIT; " +
			"until blixard node get m1 2>/dev/null | grep -q ^QEMU; do sleep 3; done; " + suspends
	)
	m.ensurePackage()
	user := m.asUser()
	user.deleteNode()
	defer user.deleteNode()

	user.run(createProcess + "; blixard rm -f sleeper")
	user.expect("true", suspends)

	user.run("blixard node stop")
	user.expect("true", fmt.Sprintf(inScope, "yes"))
	user.expect("^no$|false", fmt.Sprintf(inScope, "no"))
}

// 'blixard node stop' stops a user's node without XDG_RUNTIME_DIR, as in a job of cron.
func testDownWithoutSession(m machine) {
	m.asUser().ensureVM("qemu")
	m.run("cd /; setpriv --reuid alice --regid alice --init-groups --reset-env blixard node stop")
	m.expect(`\A\z`, "pgrep -a -u alice 'blixard|qemu' || true")
}
