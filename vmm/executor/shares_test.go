package executor

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/executor/isolate"
	"github.com/blixard/blixard/vmm/shim"
)

// newSharedDir returns a host directory that contains a note for guests.
func newSharedDir(t *testing.T, note string) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "note-of-the-host"), []byte(note+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	return dir
}

// A real guest exchanges files with the host, on both machine types. A read-only share cannot be
// written, and no process or mount is left.
func TestGuestReadsAndWritesShares(t *testing.T) {
	t.Parallel()
	b := newGuestBench(t)
	if err := b.h.tools.Load().sharesErr; err != nil {
		t.Skip(err)
	}
	open := newSharedDir(t, "come in")
	closed := newSharedDir(t, "look only")
	b.cfg.AllowPaths = []string{open, closed}
	b.reopenHost()
	for n, machine := range []blixardv1.Machine{0, blixardv1.Machine_MACHINE_Q35} {
		uid := fmt.Sprintf("share-%d", n)
		i := newInstance(uid, 1)
		a := b.imageVM(uid, "blixard.tick=50ms blixard.share=open,closed")
		a.Spec.Machine = machine
		a.Spec.GetBoot().Cmdline += strings.Repeat(" long.argument", 70*n) // too long for a file of QEMU
		a.Spec.Shares = []*blixardv1.Share{{Tag: "open", Source: open}, {Tag: "closed", Source: closed, ReadOnly: true}}
		b.must(vmm.Start, i, a)
		b.awaitConsole(uid, `share open holds "come in"`)
		b.awaitConsole(uid, `share open has a note now`)
		b.awaitConsole(uid, `share closed holds "look only"`)
		b.awaitConsole(uid, `share closed is read-only`)
		b.awaitConsole(uid, "tick 3 ")
		if got, err := os.ReadFile(filepath.Join(open, "note-of-the-guest")); string(got) != "uid="+uid+" attempt=1\n" {
			t.Errorf("the guest left %q (%v)", got, err)
		}
		if len(virtiofsdPIDs(b.bench)) < 2 {
			t.Error("nobody serves the shares: the test looks at the wrong place")
		}
		wantNoDevicesOrSetIDFiles(t, virtiofsdPIDs(b.bench))
		b.awaitReady(i)
		processes, _ := filepath.Glob("/proc/[0-9]*/cmdline")
		for _, file := range processes {
			if line, _ := os.ReadFile(file); strings.Contains(string(line), b.cfg.RunRoot) && strings.Contains(string(line), "blixard.share=") {
				t.Errorf("ps shows the kernel arguments: %q", line)
			}
		}
		stop := vmm.Stop
		if n > 0 {
			stop = vmm.Kill // Kill must also end virtiofsd
		}
		b.must(stop, i, a)
		b.awaitDown(i)
		if n := len(virtiofsdPIDs(b.bench)); n != 0 {
			t.Errorf("%d virtiofsd have outlived the VM", n)
		}
		if n > 0 { // the exit of virtiofsd ends the VM
			i.Attempt = 2
			b.must(vmm.Start, i, a)
			b.awaitConsole(uid, "attempt=2")
			b.awaitReady(i)
			killProcess(t, virtiofsdPIDs(b.bench)[0])
			if e := b.awaitExit(i, vocab.ShareLost); !strings.Contains(e.Message, "virtiofsd failed: the process ended with signal 9") {
				t.Error(e)
			}
			if n := len(virtiofsdPIDs(b.bench)); n != 0 {
				t.Errorf("%d virtiofsd have outlived the VM", n)
			}
		}
		b.must(vmm.Remove, i, nil)
	}
	if left, _ := filepath.Glob(filepath.Join(b.cfg.RunRoot, "*", "v", "*")); len(left) != 0 {
		t.Errorf("left are %v", left)
	}
	if mounts, err := os.ReadFile("/proc/self/mounts"); err != nil || strings.Contains(string(mounts), b.cfg.RunRoot) {
		t.Errorf("mounts are left, or were everybody's (%v):\n%s", err, mounts)
	}
	if list, _ := os.ReadDir(closed); len(list) != 1 {
		t.Errorf("in the folder that is read-only there is %v", list)
	}
}

// wantNoDevicesOrSetIDFiles checks that the serving processes of root's virtiofsd have the filter of shares besides their own,
// and lack the capabilities for such files. Their parents only wait.
func wantNoDevicesOrSetIDFiles(t *testing.T, pids []int) {
	t.Helper()
	if os.Geteuid() != 0 {
		return
	}
	field := func(pid int, name string, base int) uint64 {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		_, rest, _ := strings.Cut(string(status), "\n"+name+":")
		value, _ := strconv.ParseUint(strings.Fields(rest)[0], base, 64)
		return value
	}

	const forbidden = 1<<unix.CAP_MKNOD | 1<<unix.CAP_FSETID | 1<<unix.CAP_SETFCAP
	servers := 0
	for _, pid := range pids {
		filters := field(pid, "Seccomp_filters", 10) - field(os.Getpid(), "Seccomp_filters", 10)
		if filters == 2 && field(pid, "CapPrm", 16)&forbidden == 0 {
			servers++
		}
	}
	if servers != 2 {
		t.Errorf("%d processes of virtiofsd are confined, want one for each of 2 shares", servers)
	}
}

// virtiofsdPIDs returns the virtiofsd processes of a bench's VMs.
func virtiofsdPIDs(b *bench) (pids []int) {
	b.t.Helper()
	files, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, f := range files {
		line, _ := os.ReadFile(f)
		if strings.Contains(string(line), "virtiofsd\x00") && strings.Contains(string(line), b.cfg.RunRoot) {
			if pid, err := strconv.Atoi(filepath.Base(filepath.Dir(f))); err == nil {
				pids = append(pids, pid)
			}
		}
	}
	return pids
}

// A share outside AllowPaths is rejected, also through a symlink.
func TestInvalidSharesAreRejected(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	allowed := newSharedDir(t, "")
	other := newSharedDir(t, "")
	if err := os.Symlink(other, filepath.Join(allowed, "out")); err != nil {
		t.Fatal(err)
	}
	s := &virtiofsd{allowed: []string{allowed}, program: "/virtiofsd"}
	p := driver.Dir{Run: t.TempDir()}
	for source, words := range map[string]string{
		other:                         "allow_paths",
		allowed + "/../x":             "allow_paths",
		allowed + "/out":              other + " on the host, which VMs are not allowed to use",
		allowed + "/nowhere":          "create the directory on this host",
		allowed + "/note-of-the-host": "is not a directory",
	} {
		list := []*blixardv1.Share{{Tag: "t", Source: source}}
		err := s.checkPaths(list)
		if err == nil {
			_, err = s.prepareShares(p, list)
		}
		if err == nil || !strings.Contains(err.Error(), words) {
			t.Errorf("%s: %v, want %s", source, err, words)
		}
	}
	list := []*blixardv1.Share{{Tag: "t", Source: allowed}}
	if created, err := s.prepareShares(p, list); err != nil || len(created) != 1 {
		t.Error(created, err)
	}
	s.program = ""
	if _, err := s.prepareShares(p, list); err == nil || !strings.Contains(err.Error(), "node get") {
		t.Error("a host without virtiofsd says", err)
	}
	b.cfg.Virtiofsd = "/nowhere/virtiofsd"
	b.reopenHost()
	if b.h.tools.Load().sharesErr == nil {
		t.Error("a host finds a virtiofsd where there is none")
	}
}

// A share with a user needs no allowed path, but that user's grant for exactly this source.
func TestShareOfUserNeedsGrant(t *testing.T) {
	t.Parallel()
	s := &virtiofsd{program: "/virtiofsd", grants: isolate.Grants(t.TempDir())}
	user := strconv.Itoa(os.Geteuid())
	granted := &blixardv1.Share{Tag: "t", Source: "/home/a", User: user, ReadOnly: true}
	if err := s.grants.Add(granted, shim.User{UID: uint32(os.Geteuid()), GID: uint32(os.Getegid())}); err != nil {
		t.Fatal(err)
	}
	for _, share := range []*blixardv1.Share{granted, {Source: "/home", User: user, ReadOnly: true}, {Source: "/home/a", User: user},
		{Source: "/home/a", User: user + "1", ReadOnly: true}} {
		list := []*blixardv1.Share{share}
		_, err := s.prepareShares(driver.Dir{Run: t.TempDir()}, list)
		if err = errors.Join(err, s.checkPaths(list)); (err == nil) != (share == granted) {
			t.Errorf("%v: %v", share, err)
		}
	}
}

func TestShareWithTheDataOfTheDaemonIsNotReplaced(t *testing.T) {
	home := t.TempDir()
	h := &Host{cfg: Config{AllowPaths: []string{home}, StateDir: filepath.Join(home, "project", "blixard", "host")}}
	obstacleOf := func(name string) string {
		share := &hostv1.HostShare{Path: filepath.Join(home, name)}
		return h.InspectShare(t.Context(), &hostv1.InspectShareRequest{Share: share, ForRestore: true}).Obstacle
	}

	if obstacle := obstacleOf("project"); !strings.Contains(obstacle, "data directory") {
		t.Errorf("the obstacle is %q", obstacle)
	}
	if obstacle := obstacleOf("other"); obstacle != "" {
		t.Errorf("another share has the obstacle %q", obstacle)
	}
}

func TestShareWithALinkToAnInnerShareIsNotSaved(t *testing.T) {
	home := t.TempDir()
	app := filepath.Join(home, "app")
	err := errors.Join(os.MkdirAll(filepath.Join(app, "cache"), 0o700), os.Symlink(home, filepath.Join(app, "data")))
	if err != nil {
		t.Fatal(err)
	}

	h := &Host{cfg: Config{AllowPaths: []string{home}}}
	find := func(inner string) error {
		_, err := h.findShare(&hostv1.HostShare{Path: app, InnerPaths: []string{filepath.Join(app, inner)}}, followLinks)
		return err
	}
	if err := find("cache"); err != nil {
		t.Errorf("a directory inside the share: %v", err)
	}
	if err := find("data"); err == nil || !strings.Contains(err.Error(), "is a link to") {
		t.Errorf("a link out of the share: %v", err)
	}
}
