package labtest

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	// serverFlags make a second daemon on a machine, which is the only server of its cluster.
	serverFlags = "--name server --role server --listen 10.9.0.1:7947 --data-dir /var/tmp/server --run-dir /run/server"
	// onServer begins a command that this daemon executes.
	onServer = "blixard --server unix:///run/server/blixard.sock "

	// rootlessVM runs on the node of alice. Each other VM has the name of its hypervisor, and runs on root's node.
	rootlessVM = "rootless"

	// writerFlags boot the test guest, which then writes a number to its disk in each second.
	writerFlags = "--kernel /lab/cache/vmlinuz --initrd /lab/cache/initrd --memory 256MiB --stop-timeout 20s " +
		"--disk name=data,size=64MiB --cmdline 'blixard.count=data blixard.tick=1s'"

	// listVolumes prints when each volume was last written.
	listVolumes = `find /var/lib/blixard /home/alice/.local/share/blixard -path '*/volumes/*' -type f -size +1M -printf '%p %T@\n' | sort`

	// guestTimeField is guest_time in /proc/PID/stat: the clock ticks for which a process has executed its guest.
	guestTimeField = 43
)

// guestTimeWatcher reports each change of the guest time of some processes, and their end.
var guestTimeWatcher = fmt.Sprintf(`cat >/var/tmp/watch-guests <<'END'
for pid; do
    while read -r -a stat <"/proc/$pid/stat" && [ "${stat[2]}" != Z ]; do
        ticks=${stat[%d]}
        [ "$ticks" = "${last:-$ticks}" ] || echo "$pid has executed"
        last=$ticks
        sleep 0.5
    done 2>/dev/null && echo "$pid has ended" &
done >/var/tmp/guests.log
wait
END`, guestTimeField-1)

// Hosts that lose their only server suspend their guests. The guests continue with the right time when the server
// returns, and never execute again if the machine reboots first.
func testSuspension(m machine) {
	defer m.startHostsOfOneServer()()
	guests := map[string]string{rootlessVM: m.runWriter(rootlessVM, "qemu", "alice")} // process ids by VM
	for _, name := range hypervisors {
		if !m.hasHypervisor(name) {
			m.t.Run(name, func(t *testing.T) { skipMissing(t, name) })
			continue
		}
		guests[name] = m.runWriter(name, name, "root")
	}

	m.t.Run("continue", func(t *testing.T) { testGuestsContinue(m.within(t), guests) })
	m.t.Run("reboot", func(t *testing.T) { testSuspendedGuestsEnd(m.within(t), guests) })
}

// startHostsOfOneServer creates a cluster on one machine: a server, and the services of root and alice as hosts.
// The returned function deletes it.
func (m machine) startHostsOfOneServer() (remove func()) {
	m.ensurePackage()
	m.deleteNode()
	m.asUser().deleteNode()

	// The VMs have volumes, so the long lease applies to them.
	m.run("systemd-run --collect --unit server blixard serve " + serverFlags)
	m.await("", "test -S /run/server/blixard.sock")
	m.run(onServer + "cluster init --long-lease 30s " + cautiousLease)

	join := func(login machine, name string, port int) {
		token := regexp.MustCompile(`blx4\.\S+`).FindString(m.run(onServer + "node invite --role host"))

		// The join tests the network. Under emulation, its kernel modules may load too late for the first try.
		login.await("", fmt.Sprintf("BLIXARD_NAME=%s blixard cluster join --advertise 10.9.0.1:%d %s", name, port, token))
		m.run(fmt.Sprintf("%snode label %[2]s name=%[2]s", onServer, name))
	}
	join(m, "root", 7946)
	join(m.asUser(), "alice", 7948)

	return func() {
		m.run("systemctl kill -s KILL server || true; rm -rf /var/tmp/server /run/server")
		m.asUser().deleteNode()
		m.deleteNode()
	}
}

// runWriter runs the test guest on a node, and returns the process id of its hypervisor.
func (m machine) runWriter(vm, hypervisor, node string) string {
	m.t.Helper()
	others := m.run(listGuests)
	m.run(fmt.Sprintf("%s--timeout 10m vm create %s --hypervisor %s --require name=%s %s", onServer, vm, hypervisor, node, writerFlags))
	m.await(`tick \d+`, onServer+"logs "+vm+" | tail -n 3")
	return m.newGuest(others)
}

// suspendGuests pauses the server, and waits until the cgroups of all guests are frozen.
func (m machine) suspendGuests(guests map[string]string) {
	m.t.Helper()
	m.run("systemctl kill -s STOP server")
	for _, pid := range guests {
		m.await("^frozen 1$", "cat $(sed -n 's|^0::|/sys/fs/cgroup|p' /proc/"+pid+"/cgroup)/cgroup.events")
	}
}

// guestTime returns the clock ticks for which a hypervisor has executed its guest.
func (m machine) guestTime(pid string) int {
	m.t.Helper()
	return m.integer(fmt.Sprintf("cut -d' ' -f%d /proc/%s/stat", guestTimeField, pid))
}

func testGuestsContinue(m machine, guests map[string]string) {
	const outage = 2 * time.Minute

	clocks := map[string]guestClocks{}
	for vm := range guests {
		clocks[vm] = m.readClocks(vm)
	}

	m.suspendGuests(guests)
	start := time.Now()
	volumes := m.run(listVolumes)
	ticks := map[string]int{}
	for vm, pid := range guests {
		ticks[vm] = m.guestTime(pid)
	}

	// An update of any package does this. Each step makes systemd visit the cgroups, or signal their processes.
	m.run("systemctl daemon-reload; systemctl daemon-reexec; systemctl restart blixard")
	m.run("systemctl freeze blixard; systemctl thaw blixard; systemctl kill -s CONT blixard.slice user.slice")
	m.asUser().run("systemctl --user daemon-reload; systemctl --user daemon-reexec; systemctl --user restart blixard")
	time.Sleep(outage - time.Since(start))

	m.expect(`\A`+regexp.QuoteMeta(volumes)+`\z`, listVolumes)
	for vm, pid := range guests {
		if gained := m.guestTime(pid) - ticks[vm]; gained != 0 {
			m.t.Errorf("THE SUSPENDED VM %s HAS EXECUTED for %d ticks", vm, gained)
		}
	}

	m.run("systemctl kill -s CONT server")
	for vm, pid := range guests {
		m.await("", onServer+"exec "+vm+" true")
		m.checkClocksHaveRun(vm, clocks[vm], outage)
		if m.guestTime(pid) == ticks[vm] {
			m.t.Errorf("the guest time of %s has not grown after the suspension, so it proves nothing", vm)
		}
	}

	// The times of the volumes are the second witness, so they must change while the guests run.
	for line := range strings.Lines(volumes) {
		m.await("", fmt.Sprintf("! %s | grep -F '%s'", listVolumes, strings.TrimSpace(line)))
	}
	if count := strings.Count(volumes, "\n") + 1; count != len(guests) {
		m.t.Errorf("%d volumes were watched, want %d", count, len(guests))
	}
}

// guestClocks are the clocks of a guest, and that of its host around their reading. All are in seconds.
type guestClocks struct {
	wall, uptime          int
	hostBefore, hostAfter int
}

func (m machine) readClocks(vm string) (c guestClocks) {
	m.t.Helper()
	inGuest := onServer + "exec " + vm
	out := m.run(fmt.Sprintf("date +%%s; %[1]s date | date -f - +%%s; %[1]s cat /proc/uptime | cut -d. -f1; date +%%s", inGuest))
	if _, err := fmt.Sscan(out, &c.hostBefore, &c.wall, &c.uptime, &c.hostAfter); err != nil {
		m.t.Fatal(err)
	}
	return c
}

// checkClocksHaveRun checks that the wall clock and the uptime of a guest include a suspension.
func (m machine) checkClocksHaveRun(vm string, before guestClocks, suspension time.Duration) {
	m.t.Helper()
	// The clocks are read in whole seconds.
	const rounding = 2

	after := m.readClocks(vm)
	least := after.hostBefore - before.hostAfter - rounding
	most := after.hostAfter - before.hostBefore + rounding
	for clock, passed := range map[string]int{"wall clock": after.wall - before.wall, "uptime": after.uptime - before.uptime} {
		if passed < least || passed > most {
			m.t.Errorf("the %s of %s has advanced by %d s across a suspension of %v, want %d to %d s", clock, vm, passed, suspension, least, most)
		}
	}
}

func testSuspendedGuestsEnd(m machine, guests map[string]string) {
	m.suspendGuests(guests)
	volumes := m.run(listVolumes)

	// Without its default dependencies, a unit runs until the last step of the shutdown.
	var pids, want []string
	for _, pid := range guests {
		pids = append(pids, pid)
		want = append(want, pid+" has ended")
	}
	m.run(guestTimeWatcher)
	m.run("systemd-run --collect --unit watch-guests --slice -.slice -p DefaultDependencies=no bash /var/tmp/watch-guests " + strings.Join(pids, " "))

	// The shutdown would continue the server, and the guests with it.
	m.run("systemctl kill -s KILL server")
	m.reboot()

	got := strings.Split(m.run("sort /var/tmp/guests.log"), "\n")
	slices.Sort(want)
	if !slices.Equal(got, want) {
		m.t.Errorf("the watcher has reported %q during the reboot, want %q", got, want)
	}
	m.expect(`\A`+regexp.QuoteMeta(volumes)+`\z`, listVolumes)
}
