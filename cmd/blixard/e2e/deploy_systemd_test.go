package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/guest"
	"github.com/blixard/blixard/vmm/testtier"
)

const diesAfterFiveSeconds = "[Service]\nRestart=always\nRestartSec=0\nExecStart=/bin/sh -c 'sleep 5; exit 1'\n"

// This machine's systemd boots in an emulated microVM, with the units of the NixOS module.
func TestSystemdReportsItsBootToDeploy(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	system := systemdFiles(t)
	c := startNixCluster(t, 1)
	const (
		oneshot   = "[Service]\nType=oneshot\nExecStart=/bin/sh -c 'exit 1'\n"
		early     = "[Unit]\nDefaultDependencies=no\n" + oneshot
		restarted = "[Service]\nRestart=always\nRestartSec=1h\n"
		emergency = "emergency mode"
	)
	cases := []struct {
		name   string
		initrd bool
		unit   string // test.service
		link   string // the directory that pulls it in
		code   int
		want   string
	}{
		{"good", false, restarted + "ExecStart=/bin/sh -c 'exit 0'", "multi-user.target.wants", 0, "good has booted on n1."},
		{"busy", false, "[Unit]\nDefaultDependencies=no\n[Service]\nType=oneshot\nExecStart=/bin/sleep 1d", "multi-user.target.wants", 0, "busy has booted on n1."},
		{"degraded", false, oneshot, "multi-user.target.wants", failure.ExitError, "test.service (--allow-failed-units"},
		{"restarting", false, restarted + "WorkingDirectory=/missing\nExecStart=/bin/sleep 1d", "multi-user.target.wants", failure.ExitError, "units have failed"},
		{"unloadable", false, "[Service]\nType=simple", "multi-user.target.wants", failure.ExitError, "test.service (--allow-failed-units"},
		{"dies", false, diesAfterFiveSeconds, "multi-user.target.wants", failure.ExitError, "test.service (--allow-failed-units"},
		{"job", false, "[Unit]\nSuccessAction=reboot\n[Service]\nExecStart=/bin/sleep 7", "multi-user.target.wants", 0, "job has "},
		{"offline", false, "[Unit]\nAfter=dhcp.service\n[Service]\nExecStart=/bin/ip address flush dev eth0", "multi-user.target.wants", failure.ExitError, "has no network"},
		{"required", false, oneshot, "multi-user.target.requires", failure.ExitError, "default target; failed units: test.service"},
		{"emergency", false, early, "local-fs.target.requires", failure.ExitError, emergency},
		{"initrd-emergency", true, early, "initrd.target.requires", failure.ExitError, emergency},
		{"initrd-only", true, oneshot, "none.target.wants", failure.ExitError, "has not booted within"},
	}
	dir := t.TempDir()
	guests := `blixard.vms.job.restartPolicy = "never";`
	for _, tc := range cases {
		files := c.withBootUnits(system, tc.initrd, tc.link)
		files = append(files, unitFile("test", "[Unit]\nBefore="+orderedBefore(tc.link)+"\n"+tc.unit))
		writeSystem(t, filepath.Join(dir, tc.name), files)
		guests += guestLine(tc.name, "guest", "")
	}
	flake := c.projectFlake(guests, append(bootingLines(t), "initrd="+dir+"/${BLIXARD_NAME:-}")...)
	c.commandLimit = 2 * bootTimeout // the deploy waits for an address as long as for the boot
	for _, tc := range cases {
		args := []string{"deploy", "-y", flake, "--only", tc.name, "--timeout", c.commandLimit.String()}
		if tc.name == "initrd-only" {
			args = append(args, "--boot-timeout", "40s")
		}
		if tc.code == 0 {
			c.mustPrint([]string{tc.want}, args...)
		} else {
			t.Log(c.Fails(tc.code, []string{tc.want}, args...).err)
		}
		c.Must("vm", "delete", tc.name, "--no-wait")
	}
}

func TestUnitsAreWatchedAfterTheBoot(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	system := systemdFiles(t)
	c := startNixCluster(t, 1)
	if r := c.RunInput("hunter2", "secret", "create", "word", "-"); r.code != 0 {
		t.Fatal(r)
	}

	initrd := filepath.Join(t.TempDir(), "initrd")
	writeSystem(t, initrd, append(c.withBootUnits(system, false, "multi-user.target.wants"),
		guest.File{Path: "etc/blixard/watch-seconds", Data: []byte("8")},
		unitFile("test", "[Unit]\nWants=agent.service\nRequires=blixard-secrets.service\nAfter=blixard-secrets.service\n"+
			"[Service]\nExecStart=/bin/sh -ec 'busybox cat /run/secrets/word; echo; exec sleep 1d'"),
		unitFile("slow", "[Service]\nExecStart=/bin/sh -c 'sleep 20; exit 1'"),
		unitFile("late", "[Unit]\nStartLimitIntervalSec=0\n[Service]\nRestart=always\nRestartSec=0\n"+
			"ExecStart=/bin/sh -c '[ -e /repaired ] && exec sleep 1d; sleep 3; exit 1'")))
	outputs := guestLine("web", "guest", "") + `blixard.vms.web.secrets = [ { secret = "word"; } ];`
	c.mustPrint([]string{"web has booted on n1."}, "deploy", "-y", "--timeout", "5m", c.projectFlake(outputs, append(bootingLines(t), "initrd="+initrd)...))
	c.mustPrint([]string{"hunter2"}, "logs", "web", "--unit", "test", "--since", "1h", "-t")
	if out := c.Must("logs", "web", "--unit", "dhcp"); strings.Contains(out, "hunter2") {
		t.Errorf("the journal of another unit is shown: %s", out)
	}

	c.Must("exec", "web", "systemctl", "start", "late")
	c.AwaitOutput("Degraded (unhealthy: late.service)", "ps")
	c.mustPrint([]string{"Unhealthy", "failed units: late.service"}, "vm", "get", "web")
	c.mustPrint([]string{"VMDegraded", "late.service"}, "alert", "list")

	watchAgain := func(want vocab.VMReason) {
		t.Helper()
		c.mustPrint([]string{"booting"}, "exec", "web", "sh", "-c", "systemctl restart blixard-report-booted && busybox cat /run/blixard-boot-report")
		c.Await("web", time.Minute, "watches", func(v *logv1.VM, _ string) bool { return vocab.ReasonOf(v.Status) == vocab.Booting })
		c.Await("web", time.Minute, "reports", func(v *logv1.VM, _ string) bool { return vocab.ReasonOf(v.Status) != vocab.Booting })
		if v, _ := c.VM("web"); vocab.ReasonOf(v.Status) != want {
			t.Fatalf("after another watch, the status is %v, want %s", v.Status, want)
		}
	}
	watchAgain(vocab.Degraded)

	c.Must("exec", "web", "mkdir", "/repaired")
	c.Await("web", time.Minute, "recovers", func(v *logv1.VM, _ string) bool { return vocab.ReasonOf(v.Status) == vocab.Running })
	c.mustPrint([]string{"VMUnhealthy", "failed units: late.service", "all units have recovered"}, "events")

	watchAgain(vocab.Running) // the journal still has the earlier failures

	// The default watch would end before this unit fails.
	c.Must("exec", "web", "sh", "-c", "echo 35 >/etc/blixard/watch-seconds && systemctl start slow")
	watchAgain(vocab.Degraded)
	c.expectStarts("web 1/1", "web")
}

func unitFile(service, text string) guest.File {
	return guest.File{Path: "etc/systemd/system/" + service + ".service", Data: []byte(text + "\n")}
}

// writeSystem writes an initrd with the files. They follow those of the test guest, which has the kernel's modules.
func writeSystem(t *testing.T, path string, files []guest.File) {
	_, initrd := guestFiles(t)
	archive := bytes.NewBuffer(orPanic(os.ReadFile(initrd)))
	if err := guest.Write(archive, files); err != nil {
		t.Fatal(err)
	}
	putFile(t, path, archive.String())
}

// orderedBefore returns the target of a directory of requirements, which must wait for the unit, or "".
func orderedBefore(link string) string {
	if filepath.Ext(link) != ".requires" {
		return ""
	}
	return link[:len(link)-len(".requires")]
}

// systemdFiles returns a small system with the systemd of this machine, and its own targets.
func systemdFiles(t *testing.T) []guest.File {
	const lib = "/usr/lib/systemd/"
	paths := []string{lib + "systemd", "/bin/systemctl", "/bin/sh", "/bin/sleep", "/bin/ln", "/bin/mkdir",
		lib + "systemd-journald", lib + "systemd-shutdown", "/bin/journalctl", "/bin/bash", "/bin/ip", "/bin/busybox"}
	for _, path := range paths {
		if !fileExists(path) {
			t.Skipf("this machine has no %s", path)
		}
	}
	executor, _ := filepath.Glob(lib + "systemd-executor")
	paths = append(paths, executor...)
	libraries, _ := exec.Command("ldd", paths...).Output() // fails if BusyBox is static
	paths = append(paths, regexp.MustCompile(`/\S+\.so[.0-9]*`).FindAllString(string(libraries), -1)...)
	paths = append(paths, orPanic(filepath.Glob(lib+"system/*.target"))...)
	paths = append(paths, lib+"system/systemd-journald.socket", lib+"system/systemd-reboot.service")
	files := []guest.File{
		{Path: "dev/"}, {Path: "proc/"}, {Path: "sys/"}, {Path: "run/"}, {Path: "tmp/"},
		{Path: "etc/os-release", Data: []byte("NAME=test\n")},
		{Path: "etc/machine-id", Data: []byte("0123456789abcdef0123456789abcdef\n")},
		{Path: "etc/systemd/system/emergency.service", Data: []byte(
			"[Unit]\nDefaultDependencies=no\nConflicts=sysinit.target\n[Service]\nExecStart=/bin/sleep 1d\nStandardInput=tty-force\n")},
		unitFile("systemd-journald", "[Unit]\nDefaultDependencies=no\nRequires=systemd-journald.socket\nBefore=sysinit.target\n"+
			"[Service]\nType=notify\nStandardOutput=null\nExecStart="+lib+"systemd-journald"),
		unitFile("dhcp", "[Service]\nType=oneshot\nExecStart=/bin/ip link set eth0 up\nExecStart=/bin/busybox udhcpc -fq -s /lease"),
		{Path: "lease", Exec: true, Data: []byte("#!/bin/sh\n[ $1 != bound ] || ip address add $ip/$mask dev eth0\n")},
		unitFile("agent", "[Service]\nExecStart=/bin/sh -c 'busybox cat /dev/vda >/blixard-agent; busybox chmod +x /blixard-agent; exec /blixard-agent'"),
	}
	seen := map[string]bool{lib + "system/default.target": true}
	for _, path := range paths {
		if !seen[path] {
			seen[path] = true
			files = append(files, guest.File{Path: path[1:], Exec: filepath.Dir(path) != lib+"system", Data: orPanic(os.ReadFile(path))})
		}
	}
	return files
}

// withBootUnits adds the script and units of the module to a system, and an init that links them as NixOS does.
func (c *nixCluster) withBootUnits(system []guest.File, initrd bool, testLink string) []guest.File {
	c.t.Helper()
	out := c.client.run("nix-instantiate", "--eval", "--strict", "--json", "--expr", fmt.Sprintf(
		`let m = import ../../../nixflake/modules/core/boot-units.nix;
		in { inherit (m) script; units = m.units { command = "/bin/bash /report"; path = "/bin"; initrd = %t; }; }`, initrd))
	var module struct {
		Script string
		Units  map[string]struct {
			Text     string
			WantedBy []string
		}
	}
	if err := json.Unmarshal([]byte(out), &module); err != nil {
		c.t.Fatal(err)
	}
	files := append([]guest.File{{Path: "report", Data: []byte(module.Script)}}, system...)
	target := "multi-user"
	if initrd {
		files = append(files, guest.File{Path: "etc/initrd-release"})
		target = "initrd"
	}
	script := "#!/bin/sh\nPATH=/bin\ncd /etc/systemd/system\nln -s /usr/lib/systemd/system/" + target + ".target default.target\n"
	link := func(dir, unit string) { script += fmt.Sprintf("mkdir -p %s && ln -s ../%s %[1]s/\n", dir, unit) }
	script += "for module in /modules/*; do busybox insmod $module; done\n"
	script += "ln -s /usr/lib/systemd /lib/\n"
	link("sysinit.target.wants", "systemd-journald.service")
	link("multi-user.target.wants", "dhcp.service")
	link(testLink, "test.service")
	for name, unit := range module.Units {
		files = append(files, guest.File{Path: "etc/systemd/system/" + name, Data: []byte(unit.Text)})
		for _, target := range unit.WantedBy {
			link(target+".wants", name)
		}
	}
	return append(files, guest.File{Path: "init", Exec: true, Data: []byte(script + "exec /usr/lib/systemd/systemd\n")})
}
