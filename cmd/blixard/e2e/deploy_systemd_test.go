package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/guest"
	"github.com/blixard/blixard/vmm/testtier"
)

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
		{"required", false, oneshot, "multi-user.target.requires", failure.ExitError, "default target; failed units: test.service"},
		{"emergency", false, early, "local-fs.target.requires", failure.ExitError, emergency},
		{"initrd-emergency", true, early, "initrd.target.requires", failure.ExitError, emergency},
		{"initrd-only", true, oneshot, "none.target.wants", failure.ExitError, "has not booted within"},
	}
	dir := t.TempDir()
	guests := ""
	for _, tc := range cases {
		files := c.withBootUnits(system, tc.initrd, tc.link)
		files = append(files, guest.File{Path: "etc/systemd/system/test.service", Data: []byte("[Unit]\nBefore=" + orderedBefore(tc.link) + "\n" + tc.unit + "\n")})
		var archive bytes.Buffer
		if err := guest.Write(&archive, files); err != nil {
			t.Fatal(err)
		}
		putFile(t, filepath.Join(dir, tc.name), archive.String())
		guests += guestLine(tc.name, "guest", "")
	}
	flake := c.projectFlake(guests, append(bootingLines(t), "initrd="+dir+"/${BLIXARD_NAME:-}")...)
	for _, tc := range cases {
		args := []string{"deploy", "-y", flake, "--only", tc.name}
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
	if !fileExists(lib + "systemd") {
		t.Skip("this machine has no systemd")
	}
	paths := []string{lib + "systemd", "/bin/systemctl", "/bin/sh", "/bin/sleep", "/bin/ln", "/bin/mkdir"}
	executor, _ := filepath.Glob(lib + "systemd-executor")
	paths = append(paths, executor...)
	libraries := orPanic(exec.Command("ldd", paths...).Output())
	paths = append(paths, regexp.MustCompile(`/\S+\.so[.0-9]*`).FindAllString(string(libraries), -1)...)
	paths = append(paths, orPanic(filepath.Glob(lib+"system/*.target"))...)
	files := []guest.File{
		{Path: "dev/"}, {Path: "proc/"}, {Path: "sys/"}, {Path: "run/"}, {Path: "tmp/"},
		{Path: "etc/os-release", Data: []byte("NAME=test\n")},
		{Path: "etc/machine-id", Data: []byte("0123456789abcdef0123456789abcdef\n")},
		{Path: "etc/systemd/system/emergency.service", Data: []byte(
			"[Unit]\nDefaultDependencies=no\nConflicts=sysinit.target\n[Service]\nExecStart=/bin/sleep 1d\nStandardInput=tty-force\n")},
	}
	seen := map[string]bool{lib + "system/default.target": true}
	for _, path := range paths {
		if !seen[path] {
			seen[path] = true
			files = append(files, guest.File{Path: path[1:], Exec: filepath.Ext(path) != ".target", Data: orPanic(os.ReadFile(path))})
		}
	}
	return files
}

// withBootUnits adds the script and units of the module to a system, and an init that links them as NixOS does.
func (c *nixCluster) withBootUnits(system []guest.File, initrd bool, testLink string) []guest.File {
	c.t.Helper()
	out := c.client.run("nix-instantiate", "--eval", "--strict", "--json", "--expr", fmt.Sprintf(
		`let m = import ../../../nixflake/modules/core/boot-units.nix;
		in { inherit (m) script; units = m.units { command = "/bin/sh /report"; path = "/bin"; initrd = %t; }; }`, initrd))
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
	link(testLink, "test.service")
	for name, unit := range module.Units {
		files = append(files, guest.File{Path: "etc/systemd/system/" + name, Data: []byte(unit.Text)})
		for _, target := range unit.WantedBy {
			link(target+".wants", name)
		}
	}
	return append(files, guest.File{Path: "init", Exec: true, Data: []byte(script + "exec /usr/lib/systemd/systemd\n")})
}
