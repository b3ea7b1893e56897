package labtest

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"
)

// A container image runs under KVM with the machine's own kernel, as a user of its own.
func testRun(m machine) {
	m.ensurePackage()
	m.run("! command -v xz") // Blixard must unpack the .ko.xz modules of Debian 13 itself
	m.ensureImage()
	others := m.run(listGuests)
	m.run("blixard run -d --name web -m 256m --stop-timeout 1s -p 8080:80 busybox:1 sh -c 'echo hello >/index.html; exec httpd -f'")
	defer m.run("blixard rm -f web")
	m.await("^hello$", fetch("127.0.0.1", 8080))
	m.expect("^19000[0-9]{5}$", "ps -o uid= -p "+m.newGuest(others))

	// Without a clock chip, Linux waits for seconds, and then reports "broken or not accessible".
	m.expect("registered as rtc0", "blixard exec web dmesg | grep rtc_cmos")
}

// VMs start from a template under KVM, each with its own identity. A balloon leaves the template intact, and a snapshot does not need it.
func testTemplate(m machine) {
	const (
		run      = "blixard run -d -m 256m --stop-timeout 1s --hypervisor qemu --name "
		bootID   = " cat /proc/sys/kernel/random/boot_id"
		checksum = "cat /proc/%s/fd/6[34] | cksum"
	)
	m.ensureImage()
	m.run(run + "first busybox:1 sleep 1000000")
	defer m.run("blixard rm -f first")
	m.restartFromTemplate("first")
	others := m.run(listGuests)
	m.run(run + "second -p 8081:80 busybox:1 sh -c 'hostname >/index.html; exec httpd -f'")
	defer m.run("blixard rm -f second")
	m.expect(fromTemplate, "blixard vm get second")
	m.await("^second$", fetch("127.0.0.1", 8081))
	pid := m.newGuest(others)
	id := m.run("blixard exec second" + bootID)
	if m.run("blixard exec first"+bootID) == id {
		m.t.Error("two VMs have the same boot id")
	}
	m.record("own memory of a VM from a template", m.run(`awk '/^Anonymous/ {print int($2 / 1024), "MiB"}' /proc/`+pid+"/smaps_rollup"))

	before := m.run(fmt.Sprintf(checksum, pid))
	m.run("blixard vm update second --memory 240MiB; blixard vm update second --memory 256MiB")
	m.expect("^"+before+"$", fmt.Sprintf(checksum, pid))
	m.run("blixard snapshot create first saved; rm /var/lib/blixard/host/templates/*")
	defer m.run("blixard snapshot delete -y saved")
	m.expect("^"+m.run("blixard exec first"+bootID)+"$", "blixard snapshot restore -y saved; blixard exec first"+bootID)
}

const fromTemplate = "Started from a template"

// restartFromTemplate restarts a VM until it has started from a template.
func (m machine) restartFromTemplate(vm string) {
	m.t.Helper()
	m.await("", "ls /var/lib/blixard/host/templates/*")
	m.await("", fmt.Sprintf("blixard exec %s true; blixard vm get %[1]s | grep '%s' || { blixard vm restart %[1]s; false; }", vm, fromTemplate))
}

// newGuest returns the only process that listGuests prints now, and did not print earlier.
func (m machine) newGuest(earlier string) string {
	m.t.Helper()
	pids := strings.Fields(m.run(fmt.Sprintf("%s | grep -vxF -e '%s'", listGuests, earlier)))
	if len(pids) != 1 {
		m.t.Fatalf("%d new guests use KVM, want 1", len(pids))
	}
	return pids[0]
}

// The kernel limits a VM to its memory plus 256 MiB. A process in the hypervisor's cgroup plays a
// hypervisor that uses too much.
func testMemoryLimit(m machine) {
	m.ensureImage()
	others := m.run(listGuests)
	m.run("blixard run -d --name greedy --template off -m 256m --stop-timeout 1s busybox:1 sleep 1000000")
	defer m.run("blixard rm -f greedy")
	m.await("", "blixard exec greedy true")
	cgroup := m.run("sed -n 's|^0::|/sys/fs/cgroup|p' /proc/" + m.newGuest(others) + "/cgroup")
	allocate := func(mib int) string {
		return fmt.Sprintf("(echo $BASHPID >%s/cgroup.procs; exec dd if=/dev/zero of=/dev/null bs=%dM count=1) || echo exit $?", cgroup, mib)
	}
	m.expect("records out", allocate(100))
	m.expect("^exit 137$", allocate(600))
	m.await("Starved", "blixard vm get greedy")
}

// Each hypervisor returns the memory that its guest has freed, and has the score of a VM that may grow.
func testFreePages(m machine) {
	m.ensureImage()
	m.forEachHypervisor(func(m machine, hypervisor string) {
		others := m.run(listGuests)
		m.run("blixard run -d --name grows -m 512m --memory-reservation 64m --shm-size 512m --stop-timeout 1s --hypervisor " +
			hypervisor + " busybox:1 sleep 1000000")
		defer m.run("blixard rm -f grows")
		m.run("blixard exec grows dd if=/dev/zero of=/dev/shm/data bs=1M count=200")

		process := "/proc/" + m.newGuest(others)
		m.expect("^-1?[0-9][0-9]$", "cat "+process+"/oom_score_adj")
		residentMiB := "awk '/^VmRSS/ {print int($2 / 1024)}' " + process + "/status"
		peakMiB := m.integer(residentMiB)

		m.run("blixard exec grows rm /dev/shm/data")
		m.await("", fmt.Sprintf("test $(%s) -lt %d", residentMiB, peakMiB-150))
	})
}

func testAgent(m machine) {
	m.forEachHypervisor(func(m machine, vm string) {
		m.ensureVM(vm)
		m.expect("^"+regexp.QuoteMeta(m.run("uname -r"))+"$", "blixard exec "+vm+" uname -r")
		m.run(fmt.Sprintf("blixard cp /bin/bash %[1]s:/data/; blixard cp %[1]s:/data/bash /tmp/%[1]s; cmp /bin/bash /tmp/%[1]s", vm))
	})
}

// A write that a guest has synced survives a power cut of its host, in the writable layer and in a volume.
func testPowerCut(m machine) {
	vms := m.ensureVMs()
	text := time.Now().Format(time.RFC3339)
	m.restartFromTemplate("qemu")
	m.cutPowerAfter(func() {
		for _, vm := range vms {
			m.run(fmt.Sprintf("blixard exec %s sh -c 'for f in /synced /data/synced; do echo %s | dd of=$f conv=fsync; done'", vm, text))
		}
	})
	m.forEachHypervisor(func(m machine, vm string) {
		m.await("", "blixard exec "+vm+" true")
		m.expect(regexp.QuoteMeta(text+"\n"+text), "blixard exec "+vm+" cat /synced /data/synced")

		// The history is never synced, so ext4 may have kept its new length without the last line. Later stories read it.
		m.run("blixard exec " + vm + " sh -c 'echo started >/history'")
	})
}

// A reboot stops the guests cleanly. They run again without a command or a login, also those of a user.
func testReboot(m machine) {
	const (
		mark    = " sh -c 'echo reboot >>/history'"
		history = `^reboot\nstopped\nstarted\z`
	)
	vms := m.ensureVMs()
	user := m.asUser()
	user.ensureVM("qemu")
	user.run("blixard exec qemu" + mark)
	for _, vm := range vms {
		m.run("blixard exec " + vm + mark)
	}
	m.reboot()
	m.await(fmt.Sprintf("^%d$", len(vms)+1), listGuests+" | wc -l")

	check := func(m machine, vm string) {
		m.await("^started$", "blixard exec "+vm+" tail -n 1 /history")
		m.expect(history, "blixard exec "+vm+" cat /history")
	}
	m.forEachHypervisor(check)
	m.t.Run("user", func(t *testing.T) { check(user.within(t), "qemu") })
}

// The conformance suite of vmm/executor passes with real guests under KVM.
func testConformance(m machine) {
	m.ensurePackage()
	m.run(apt + "install e2fsprogs >/tmp/apt.log; cp -u /lab/executor.test /lab/cache/* /var/tmp/")
	m.run("ln -sf /usr/libexec/blixard/blixard-guest /usr/local/bin/") // the agent of a runner
	m.timeout = time.Hour
	m.forEachHypervisor(func(m machine, name string) {
		// The suite prefers vmlinux, which takes seconds to hash in each scenario. Only Firecracker gains from it.
		if name == "firecracker" {
			m.run("cp /lab/cache/vmlinux /var/tmp/")
		} else {
			m.run("rm -f /var/tmp/vmlinux")
		}
		// The jailer changes only how Firecracker reaches its files.
		pattern := "^TestConformance$/^" + name + "(-runner)?$|^TestConformance$/^" + name + "-jailed$/^(backup|copies|sync)"
		// With one core, the suite would take a parallelism of 1 for the default, and raise it.
		out := m.run("cd /var/tmp; GOMAXPROCS=2 BLIXARD_SLOW=1 BLIXARD_KVM=yes BLIXARD_VMMS=/usr/local/bin BLIXARD_CACHE=/var/tmp " +
			"./executor.test -test.v -test.parallel 1 -test.run '" + pattern + "'")
		for _, skipped := range regexp.MustCompile(`--- SKIP: TestConformance/(\S+)`).FindAllStringSubmatch(out, -1) {
			m.t.Errorf("%s was skipped", skipped[1])
		}
		passed := strings.Count(out, "--- PASS: TestConformance/"+name+"/")
		if passed == 0 {
			m.t.Error("no scenario has run")
		}
		m.record("scenarios passed under "+name, strconv.Itoa(passed))
	})
}
