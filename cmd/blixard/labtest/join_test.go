package labtest

import (
	"strconv"
	"strings"
	"testing"
)

// secretUnit provides the invitation as sops-nix does: behind a link below /run, only for root, and after the daemon has started.
const secretUnit = `cat >/etc/systemd/system/secrets.service <<'END'
[Unit]
After=blixard.service
RequiresMountsFor=/lab
[Service]
Type=oneshot
ExecStart=sh -ec 'new=$$(mktemp -d /run/secrets.XXXXXX); install -m 400 /lab/invitation $$new; ln -sfT $$new /run/secrets'
[Install]
WantedBy=multi-user.target
END
systemctl enable -q secrets`

// imageMachine has the disk image from which the machines of testUnattendedJoin are installed.
const imageMachine = 7

// buildImage installs the package with the configuration that all machines share, and starts nothing. The machines
// run no VMs, so they need none of the package's dependencies.
func buildImage(t *testing.T) {
	m := bootMachine(t, imageMachine)
	m.run("dpkg --force-depends -i /lab/0.0.1/blixard_amd64.deb >/tmp/dpkg.log 2>&1; rm -f /lab/invitation")
	m.run(`sed -i 's|^#invitation_file = .*|invitation_file = "/run/secrets/invitation"|' /etc/blixard/blixard.toml`)
	m.run(secretUnit + "; systemctl enable -q blixard; : >/etc/machine-id; sync")
	m.control("cut")
}

// installAndBoot replaces the disk of machine n with the image, and waits for its first boot.
func installAndBoot(t *testing.T, n int) machine {
	t.Helper()
	if out, err := loginOn(t, n).lab("copy", strconv.Itoa(imageMachine), strconv.Itoa(n)); err != nil {
		t.Fatalf("scripts/lab copy: %v\n%s", err, out)
	}
	return bootMachine(t, n)
}

// Two machines join at their first boot, and one of them is reinstalled. The story has machines of its own, because it
// deletes them.
func testUnattendedJoin(t *testing.T) {
	const (
		status   = "systemctl show -P StatusText blixard"
		restarts = "systemctl show -P NRestarts blixard"
		uidOfM6  = `blixard node get m6 -o json | grep '"uid"'`
	)
	t.Setenv("LAB_MEMORY", "1024")
	t.Cleanup(func() {
		for n := 4; n <= imageMachine; n++ {
			loginOn(t, n).control("delete")
		}
	})
	buildImage(t)

	first := installAndBoot(t, 4)
	first.await("keeps trying.*does not exist", status)
	first.run("blixard cluster init; blixard node invite m5 m6 --role host >/lab/invitation; systemctl start secrets")

	// No server answers at the first boot of m5.
	first.run("systemctl stop blixard")
	m5 := installAndBoot(t, 5)
	m5.await("keeps trying.*cannot ask", status)
	first.run("systemctl start blixard")
	installAndBoot(t, 6)
	first.await(`^m5 +Ready(?s:.*)^m6 +Ready`, "blixard node list")
	first.expect(`\A\z`, "blixard token list -o name")
	oldUID := first.run(uidOfM6)

	// The new system has the old invitation, and must not become the member m6.
	m6 := installAndBoot(t, 6)
	m6.await("has stopped trying", status)
	m6.expect("blixard node remove --lost m6.*blixard node invite m6", "blixard cluster status || true")

	first.await("^m6 +(Unreachable|Lost)", "blixard node list")
	first.run("blixard node remove --lost --off --yes m6; blixard node invite m6 --role host >/lab/invitation")
	m6.run("systemctl start secrets") // as the next deploy of its configuration would
	first.await(`^m5 +Ready(?s:.*)^m6 +Ready`, "blixard node list")
	if first.run(uidOfM6) == oldUID {
		t.Error("the reinstalled machine has the identity of the old node")
	}

	// A member starts without the file.
	first.run("rm /lab/invitation")
	m5.run("rm /run/secrets; systemctl restart blixard")
	m5.await("has a lease", "blixard cluster status")

	for _, m := range []machine{first, m5, m6} {
		m.expect("^0$", restarts)
		if journal, err := m.try("journalctl -o cat"); err != nil || strings.Contains(journal, "blx4.ey") {
			t.Errorf("the journal of machine %s has the invitation, or can't be read: %v", m.number, err)
		}
	}
}
