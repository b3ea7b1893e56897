package executor

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/executor/isolate"
	"github.com/blixard/blixard/vmm/shim"
)

func TestUserGetsOnlyItsPathsAndDevices(t *testing.T) {
	t.Parallel()
	if can, _ := canCreatePIDNamespace(); os.Geteuid() != 0 || !can {
		t.Skip("only root can run VMs as other users")
	}
	dir := t.TempDir()
	shell := func(u *shim.User, script string) (string, error) {
		out, err := isolate.OutputAs(u, exec.Command("/bin/sh", "-ec", "cd "+dir+"; "+script))
		return string(out), err
	}
	if out, err := shell(nil, `umask 022; mkdir -p home/data disk/run; echo a >home/data/a; echo b >disk/run/b; echo c >home/secret
		ln -s ../disk/run home/run; mknod -m 600 home/data/zero c 1 5; chmod 700 home disk`); err != nil {
		t.Skip(out, err)
	}
	h := &Host{cfg: Config{StateDir: dir + "/home/data/host", RunRoot: dir + "/home/run"}}
	h.tools.Store(&tools{})
	u := h.withAccess(shim.User{UID: 262144, GID: 262144}, "/bin/sh", false)
	u.Devices = []string{dir + "/home/data/zero"}
	if out, err := shell(u, "id -u; cat home/data/a home/run/b; head -c 1 home/data/zero; ls home"); err != nil || out != "262144\na\nb\n\x00data\nrun\n" {
		t.Errorf("the user gets %q, %v", out, err)
	}
	if out, err := shell(nil, "stat -c %a.%u home home/data/zero; cat home/secret"); err != nil || out != "700.0\n600.0\nc\n" {
		t.Errorf("the host has changed: %q, %v", out, err)
	}
}

// A hypervisor's user can access its VM's files, but not those of the shim or another VM. A
// hypervisor that was started as root is adopted, and gets a user at its next start.
func TestHypervisorUserAccessesOnlyOwnFiles(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root can run VMs as other users")
	}
	b := newGuestBench(t)
	if f := b.awaitObserved("inventory", func(o vmm.Observed) bool { return o.Inventory }).Facts; f.Isolation.Users != testUsers {
		t.Errorf("facts %v", f.Isolation)
	}
	b.cfg.Users = ""
	b.reopenHost()
	a := b.imageVM("1-5", "blixard.tick=50ms")
	i := newInstance("1-5", 1)
	a.Spec.GetBoot().Disks = []*blixardv1.Disk{{Name: "data", SizeBytes: 1 << 20}}
	b.must(vmm.Start, i, a)
	b.awaitReady(i)
	if uid := hypervisorUser(t, b.h.paths.runOf("1-5")); uid != 0 {
		t.Errorf("without users it runs as %d", uid)
	}
	b.cfg.Users = testUsers
	b.reopenHost()
	b.awaitReady(i)
	b.must(vmm.Pause, i, a)
	b.must(vmm.Resume, i, a)
	b.must(vmm.Kill, i, a)
	b.awaitExit(i, vocab.Killed)
	second := newInstance("1-5", 2)
	mark := len(b.readConsole("1-5"))
	b.must(vmm.Start, second, a)
	b.awaitConsoleFrom("1-5", mark, "tick 3 ")
	run := b.h.paths.runOf("1-5")
	state := b.h.paths.stateOf("1-5")
	uid := hypervisorUser(t, run)
	if uid < 262144 || uid > 262207 {
		t.Errorf("it runs as %d", uid)
	}
	other := b.imageVM("1-6", "blixard.tick=50ms")
	oi := newInstance("1-6", 1)
	b.must(vmm.Start, oi, other)
	b.awaitReady(oi)
	if u := hypervisorUser(t, b.h.paths.runOf("1-6")); u == uid || u == 0 {
		t.Errorf("two VMs run as %d", u)
	}
	wantAccess := func(path string, want bool, mode uint32) {
		t.Helper()
		if ok := accessAs(uid, 262144, path, mode) == nil; ok != want {
			t.Errorf("user %d may %s: %v", uid, path, ok)
		}
	}
	wantAccess(b.ownDisk("1-5", "data"), true, unix.R_OK|unix.W_OK)
	wantAccess(filepath.Join(run, driver.HypervisorDir), true, unix.W_OK)
	for _, path := range []string{
		run, state, filepath.Join(run, "lock"), filepath.Join(run, "start.json"), filepath.Join(run, "shim.json"),
		filepath.Join(run, "shim.sock"), filepath.Join(state, recordFile), b.h.paths.leasesDir(), b.cfg.StateDir,
		filepath.Join(b.h.paths.runOf("1-6"), driver.HypervisorDir),
	} {
		wantAccess(path, false, unix.W_OK)
	}
	for _, path := range []string{
		filepath.Join(b.h.paths.stateOf("1-6"), "console.log"), filepath.Join(b.h.paths.runOf("1-6"), driver.QMPSocket), filepath.Join(state, recordFile),
	} {
		wantAccess(path, false, unix.R_OK)
	}
	for _, dir := range []string{b.cfg.RunRoot, b.cfg.StateDir} {
		if st, err := os.Stat(dir); err != nil || (st.Mode()&0o007 != 0 && dir == b.cfg.RunRoot) {
			t.Errorf("%s: %v %v", dir, st.Mode(), err)
		}
	}
	b.must(vmm.Pause, second, a)
	b.must(vmm.Resume, second, a)
	b.must(vmm.Stop, second, a)
	b.awaitExit(second, vocab.Exited)
	// A daemon without --vm-users adopts the running VMs.
	b.cfg.Users = ""
	b.reopenHost()
	b.awaitReady(oi)
	b.must(vmm.Kill, oi, other)
	b.awaitExit(oi, vocab.Killed)
	b.must(vmm.Remove, oi, other)
	b.must(vmm.Remove, second, a)
}

// hypervisorUser returns the user id of the hypervisor in a run directory.
func hypervisorUser(t *testing.T, run string) int {
	t.Helper()
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", shimState(t, run).VM.PID))
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(b)) {
		if f := strings.Fields(line); f[0] == "Uid:" {
			uid, _ := strconv.Atoi(f[1])
			return uid
		}
	}
	t.Fatal("a process without a user")
	return 0
}

// accessAs tests access to a path as another user.
func accessAs(uid, gid int, path string, mode uint32) error {
	test := map[uint32]string{unix.R_OK: "-r", unix.W_OK: "-w"}
	for bit, flag := range test {
		if mode&bit == 0 {
			continue
		}
		cmd := exec.Command("/usr/bin/test", flag, path)
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}}
		if err := cmd.Run(); err != nil {
			return err
		}
	}
	return nil
}

func TestHypervisorMayOpenImagesOfPod(t *testing.T) {
	root := &blixardv1.Disk{Name: bootspec.RootDisk, ReadOnly: true, Source: &blixardv1.ImageRef{Digest: "abc"}}
	web := &blixardv1.Container{Source: &blixardv1.Container_Program{Program: &blixardv1.Program{}}, Disks: []*blixardv1.Disk{root}}
	device := &blixardv1.Disk{Name: bootspec.Container{PodEntry: web}.DiskName(root), ReadOnly: true, Source: root.Source}
	image := &blixardv1.BootImage{Containers: []*blixardv1.Container{web}, Disks: []*blixardv1.Disk{device}}
	pod := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Boot{Boot: image}}

	if got := sharedArtifacts(&logv1.Assignment{Spec: pod}); !slices.Contains(got, "abc") {
		t.Errorf("the hypervisor may open only %v", got)
	}
}
