package executor

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/fakevmm"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// staticFake builds package fakevmm as a static program, once. TestMain removes its directory.
var staticFake = sync.OnceValues(func() (string, error) {
	dir, err := os.MkdirTemp("", "bxfake")
	if err != nil {
		return "", err
	}
	staticFakeDir = dir
	program := filepath.Join(dir, "fakevmm")
	cmd := exec.Command("go", "build", "-ldflags=-s -w", "-o", program, "./testdata/fakevmm")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the fake: %w\n%s", err, out)
	}
	return program, nil
})

var staticFakeDir string

// fakeJail returns the paths of a fake Firecracker and a fake jailer.
func fakeJail(t *testing.T) (firecracker, jailer string) {
	t.Helper()
	program, err := staticFake()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	firecracker = filepath.Join(dir, fakevmm.Firecracker)
	jailer = filepath.Join(dir, fakevmm.Jailer)
	if err := errors.Join(hostfs.CopyFile(t.Context(), vfs.OS, program, firecracker), os.Link(firecracker, jailer), os.Chmod(firecracker, 0o755)); err != nil {
		t.Fatal(err)
	}
	return firecracker, jailer
}

// jailBench runs the fake Firecracker in the fake jailer.
func jailBench(t *testing.T, h blixardv1.Hypervisor) *bench {
	t.Helper()
	firecracker, jailer := fakeJail(t)
	return newBench(t, onlyHypervisor(h), func(c *Config) {
		c.Programs = map[blixardv1.Hypervisor]string{h: firecracker}
		c.Jailer = jailer
	})
}

// A jailed Firecracker sees only its own files, runs as its own user and inherits no descriptors.
// The host sees an empty directory and no mounts. Killing the shim leaves no process.
func TestJailIsolatesFirecracker(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root can use Firecracker's jailer")
	}
	b := jailBench(t, firecrackerKind)
	if f := b.awaitObserved("inventory", func(o vmm.Observed) bool { return o.Inventory }).Facts; f.Isolation.Jailer != "1.16.1" || f.Isolation.JailerWhy != "" {
		t.Errorf("facts %v", f.Isolation)
	}
	a := b.fakeVM(firecrackerKind, "1-5", "blixard.tick=50ms")
	i := newInstance("1-5", 1)
	a.Spec.GetBoot().Disks = []*blixardv1.Disk{{Name: "data", SizeBytes: 1 << 20}}
	a.Volumes = []*logv1.VolumeConfig{{Volume: desiredVolume("9-1", 16, rawFormat), Disk: "vol"}}
	mounts := b.ownMounts()
	b.must(vmm.Start, i, a)
	b.awaitConsole("1-5", "tick 2 ")
	b.awaitReady(i)
	run := b.h.paths.runOf("1-5")
	state := b.h.paths.stateOf("1-5")
	all, err := driver.ReadProcessTree(run)
	if err != nil || len(all.PIDs()) != 1 {
		t.Fatalf("its processes: %v %v", all.PIDs(), err)
	}
	proc := fmt.Sprintf("/proc/%d/", all.PIDs()[0])
	var saw []string
	err = filepath.WalkDir(proc+"root/", func(path string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			saw = append(saw, strings.TrimPrefix(path, proc+"root/"))
		}
		return err
	})
	want := []string{"config.json", "dev/kvm", "dev/net/tun", "dev/urandom", "drives/data", "drives/vol", "firecracker", "firecracker.pid", "kernel", "run/api", "vmm.log"}
	slices.Sort(saw)
	if err != nil || !slices.Equal(saw, want) {
		t.Errorf("it sees %v (%v), not %v", saw, err, want)
	}
	status, _ := os.ReadFile(proc + "status")
	for _, line := range []string{fmt.Sprintf("Uid:\t%[1]d\t%[1]d\t%[1]d\t%[1]d\n", readUser(t, state).UID), "Gid:\t262144\t262144\t262144\t262144\n", "Groups:\t \n", "CapEff:\t0000000000000000\n"} {
		if !strings.Contains(string(status), line) {
			t.Errorf("its status has no %q: %s", line, status)
		}
	}
	fds, err := os.ReadDir(proc + "fd")
	for _, fd := range fds {
		to, _ := os.Readlink(proc + "fd/" + fd.Name())
		if (strings.HasPrefix(to, run) && to != filepath.Join(run, driver.InputPipe)) || strings.Contains(to, "/lock") {
			t.Errorf("it has %s open", to)
		}
	}
	if err != nil || len(fds) == 0 {
		t.Error(fds, err)
	}
	// The mount is read-only, regardless of the file's mode.
	config := filepath.Join(proc, "root", "config.json")
	if err := os.WriteFile(config, []byte("{}"), 0o600); !errors.Is(err, unix.EROFS) {
		t.Errorf("its configuration is written: %v", err)
	}
	if inside, err := os.ReadDir(filepath.Join(run, driver.JailDir)); err != nil || len(inside) != 0 {
		t.Errorf("on the host its jail has %v (%v)", inside, err)
	}
	if now := b.ownMounts(); now != mounts {
		t.Errorf("the host has other mounts:\n%s\nbefore:\n%s", now, mounts)
	}
	// Restart the VM without the jailer, and then with it again.
	jailer := b.cfg.Jailer
	for n, how := range []string{noJailer, jailer} {
		b.must(vmm.Kill, i, a)
		b.awaitExit(i, vocab.Killed)
		b.cfg.Jailer = how
		b.reopenHost()
		i.Attempt++
		b.must(vmm.Start, i, a)
		b.awaitConsole("1-5", fmt.Sprintf("attempt=%d", n+2))
		b.awaitReady(i)
		if p := (driver.Dir{Run: run}); p.IsJailed() != (how == jailer) {
			t.Errorf("with --jailer %s it is jailed: %v", how, p.IsJailed())
		}
	}
	pids, _ := driver.ReadProcessTree(run)
	pid := pids.PIDs()[0]
	killProcess(t, b.queryShim(i).Shim.PID)
	b.awaitDown(i)
	if _, err := os.Stat(fmt.Sprintf("/proc/%d", pid)); err == nil {
		t.Error("it outlives its shim")
	}
	b.must(vmm.Remove, i, nil)
	if fileExists(run) || fileExists(state) {
		t.Error("something of it is left")
	}
	if now := b.ownMounts(); now != mounts {
		t.Errorf("the host has other mounts:\n%s\nbefore:\n%s", now, mounts)
	}
}

// ownMounts returns the mounts that involve the bench's directories. Parallel tests of other
// packages change the rest.
func (b *bench) ownMounts() string {
	b.t.Helper()
	all, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		b.t.Fatal(err)
	}
	return string(bytes.Join(slices.DeleteFunc(bytes.SplitAfter(all, []byte("\n")), func(line []byte) bool {
		return !bytes.Contains(line, []byte(b.cfg.RunRoot)) && !bytes.Contains(line, []byte(b.cfg.StateDir))
	}), nil))
}

func readUser(t *testing.T, state string) (u struct{ UID uint32 }) {
	t.Helper()
	r, err := readRecord(state)
	if err != nil || r == nil || r.User == nil {
		t.Fatalf("its record: %+v %v", r, err)
	}
	u.UID = r.User.UID
	return u
}

// The facts explain why the jailer is not used. A configured jailer that is unusable is an error.
func TestUnusableJailerIsExplained(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can use Firecracker's jailer")
	}
	firecracker, jailer := fakeJail(t)
	const dynamic = "bash" // plays both programs, so that their versions are equal
	older := filepath.Join(t.TempDir(), "jailer")
	if err := os.WriteFile(older, []byte("#!/bin/sh\necho Jailer v1.7.0\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	unable := writeScript(t, `[ "$1" = --version ] && exec echo Jailer v1.16.1; echo Failed to pivot root >&2; exit 1`)
	base := newBench(t, onlyHypervisor(firecrackerKind)).cfg
	for _, c := range []struct{ users, program, jailer, why string }{
		{testUsers, firecracker, noJailer, "turned off"},
		{"", firecracker, jailer, "--vm-users"},
		{testUsers, firecracker, jailer + "-not", "install the jailer of Firecracker's release"},
		{testUsers, firecracker, older, `has version "1.7.0"`},
		{testUsers, firecracker, unable, "can't create a jail on this host: exit status 1: Failed to pivot root"},
		{testUsers, dynamic, dynamic, "linked dynamically"},
		{"", dynamic, jailer + "-not", "no seccomp filter"},
		{testUsers, dynamic, noJailer, "has no seccomp filter"},
	} {
		t.Run(c.why, func(t *testing.T) {
			cfg := base
			cfg.HostID = "2"
			cfg.Users = c.users
			cfg.Jailer = c.jailer
			cfg.Programs = map[blixardv1.Hypervisor]string{firecrackerKind: c.program}
			facts := make(chan *logv1.HostFacts, 1)
			cfg.Observe = func(o vmm.Observed) {
				if o.Inventory {
					facts <- o.Facts
				}
			}
			h, err := New(cfg)
			if err == nil {
				defer h.Close()
			}
			if c.jailer == noJailer {
				if err != nil {
					t.Fatal(err)
				}
				if i := (<-facts).Isolation; i.Jailer != "" || !strings.Contains(i.JailerWhy, c.why) {
					t.Errorf("facts %v", i)
				}
			} else if err == nil || !strings.Contains(err.Error(), c.why) {
				t.Errorf("a daemon that was told to use %s starts: %v", c.jailer, err)
			}
		})
	}
	t.Run("none in PATH", func(t *testing.T) {
		t.Setenv("PATH", t.TempDir())
		b := newBench(t, func(c *Config) { c.Programs = map[blixardv1.Hypervisor]string{firecrackerKind: firecracker} })
		f := b.awaitObserved("inventory", func(o vmm.Observed) bool { return o.Inventory }).Facts
		if b.h.installed(firecrackerKind).jailer != nil || !strings.Contains(f.Isolation.JailerWhy, "executable file not found") {
			t.Errorf("facts %v", f.Isolation)
		}
	})
}

// A failure of the jailer is distinguished from a failure of Firecracker.
func TestJailerFailureIsReported(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root can use Firecracker's jailer")
	}
	for _, c := range []struct {
		name, jailer string
		word         string
		code         int32
		says         string
	}{
		{"jailer", `echo "Failed to create /dev/kvm via mknod inside the jail: Operation not permitted" >&2; exit 1`, "", 1, "an error of the jailer: Failed to create /dev/kvm"},
		{"panic", `echo "Failed to sanitize the Jailer process" >&2; exit 101`, "", 101, "a panic of the jailer: Failed to sanitize"},
		{"no jailer", "", "", 125, "start the program in the jail: "},
		{"Firecracker", "", "fake.early=148", 148, "a forbidden system call"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			b := jailBench(t, firecrackerKind)
			i := newInstance("1-1", 1)
			a := b.fakeVM(firecrackerKind, i.UID, c.word)
			switch jailer := b.h.installed(firecrackerKind).jailer.Program; {
			case c.jailer != "":
				fake := filepath.Join(t.TempDir(), "jailer")
				if err := os.WriteFile(fake, []byte("#!/bin/sh\n"+c.jailer+"\n"), 0o755); err != nil {
					t.Fatal(err)
				}
				b.h.installed(firecrackerKind).jailer.Program = fake
			case c.word == "":
				if err := os.Remove(jailer); err != nil {
					t.Fatal(err)
				}
			}
			b.must(vmm.Start, i, a)
			if e := b.awaitExit(i, vocab.BootFailed); e.Code != c.code || !strings.Contains(e.Message, c.says) {
				t.Errorf("%+v", e)
			}
		})
	}
}

// Snapshots work in both directions, because disk paths are the same with and without a jail.
func TestSnapshotRestoresWithAndWithoutJail(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root can use Firecracker's jailer")
	}
	b := jailBench(t, firecrackerKind)
	jailer := b.cfg.Jailer
	for _, c := range []struct{ uid, taken, goesOn string }{{"1-5", jailer, noJailer}, {"1-6", noJailer, jailer}} {
		b.cfg.Jailer = c.taken
		b.reopenHost()
		i := newInstance(c.uid, 1)
		a := b.fakeVM(firecrackerKind, c.uid, "blixard.tick=20ms")
		a.Spec.GetBoot().Disks = []*blixardv1.Disk{{Name: "data", SizeBytes: 1 << 20}}
		b.must(vmm.Start, i, a)
		b.awaitReady(i)
		b.awaitConsole(c.uid, "tick 5 ")
		if _, err := b.doAction(vmm.Action{Verb: vmm.Snapshot, Instance: i, Assignment: a, Snapshot: c.uid + "0"}); err != nil {
			t.Fatal(err)
		}
		if left, err := filepath.Glob(filepath.Join(b.h.paths.stateOf(c.uid), driver.SavedDir, "*")); err != nil || len(left) != 0 {
			t.Errorf("%v is left where it was written (%v)", left, err)
		}
		b.must(vmm.Kill, i, a)
		b.awaitExit(i, vocab.Killed)
		b.cfg.Jailer = c.goesOn
		b.reopenHost()
		i.Attempt++
		mark := len(b.readConsole(c.uid))
		if _, err := b.doAction(vmm.Action{Verb: vmm.Start, Instance: i, Assignment: a, Restore: &logv1.RestoreFrom{Uid: c.uid + "0", Name: "snap", Index: 60, Memory: true}}); err != nil {
			t.Fatal(err)
		}
		b.awaitConsoleFrom(c.uid, mark, "tick ")
		if output := b.readConsole(c.uid)[mark:]; strings.Contains(output, "up name=") {
			t.Errorf("the VM was restarted: %s", output)
		}
		b.must(vmm.Kill, i, nil)
		b.must(vmm.Remove, i, nil)
	}
}
