package cgroup

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/fstest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/testtier"
)

func TestWhereWeAre(t *testing.T) {
	for name, c := range map[string]struct{ mounts, cgroup, base, err string }{
		"version 1 only": {"30 25 0:26 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n", "4:memory:/\n", "", "found no cgroup2"},
		"hybrid, at the root": {
			"30 25 0:26 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n31 25 0:27 / /sys/fs/cgroup/unified rw shared:9 - cgroup2 cgroup2 rw\n",
			"4:memory:/x\n0::/\n", "/sys/fs/cgroup/unified/blixard", ""},
		"a service":                {"31 25 0:27 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n", "0::/system.slice/blixard.service\n", "", "run it as blixard.service"},
		"the service, systemd 252": {"31 25 0:27 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n", "0::/blixard.slice/blixard.service\n", "/sys/fs/cgroup/blixard.slice", ""},
		"the service of a user": {
			"31 25 0:27 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n", "0::/user@7.service/blixard.slice/blixard.service/daemon\n",
			"/sys/fs/cgroup/user@7.service/blixard.slice/blixard.service", ""},
		"a part of it is mounted": {"31 25 0:27 /some /mnt rw - cgroup2 cgroup2 rw\n", "0::/\n", "", "found no cgroup2"},
		"in none":                 {"31 25 0:27 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n", "4:memory:/\n", "", "not in a cgroup"},
	} {
		dir := t.TempDir()
		if err := os.Mkdir(filepath.Join(dir, "self"), 0o700); err != nil {
			t.Fatal(err)
		}
		for file, text := range map[string]string{"mountinfo": c.mounts, "cgroup": c.cgroup} {
			if err := os.WriteFile(filepath.Join(dir, "self", file), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		base, err := system{proc: dir}.findBase()
		if base != c.base || (err == nil) != (c.err == "") || (err != nil && !strings.Contains(err.Error(), c.err)) {
			t.Errorf("%s: %q, %v", name, base, err)
		}
	}
	if _, err := Open(t.TempDir(), "x"); err == nil || !strings.Contains(err.Error(), "not in a cgroup2") {
		t.Errorf("a folder of another file system: %v", err)
	}
}

func TestRootInLoginSessionCreatesBase(t *testing.T) {
	proc := t.TempDir()
	err := os.CopyFS(proc, fstest.MapFS{
		"self/cgroup":    {Data: []byte("0::/user.slice/session-1.scope\n")},
		"self/mountinfo": {Data: []byte("31 25 0:27 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n")},
	})
	if err != nil {
		t.Fatal(err)
	}

	if base, err := (system{proc: proc, isRoot: true}).findBase(); base != "/sys/fs/cgroup/blixard" {
		t.Errorf("the base is %q (%v)", base, err)
	}
}

// The test runs itself again with a new sysfs, as `ip netns exec` mounts one.
func TestRootFindsItsTreeBelowNewSysfs(t *testing.T) {
	const variable = "BLIXARD_TEST_TREE"
	if want := os.Getenv(variable); want != "" {
		if err := unix.Mount("sysfs", "/sys", "sysfs", 0, ""); err != nil {
			t.Skip(err)
		}
		if tree := mustOpen(t); tree.own != want {
			t.Errorf("the tree is %s, want %s", tree.own, want)
		}
		return
	}

	if os.Geteuid() != 0 {
		t.Skip("only root can mount")
	}
	cmd := exec.Command("/proc/self/exe", "-test.run", "^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), variable+"="+here(t).own)
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS | unix.CLONE_NEWNET}
	output, err := cmd.CombinedOutput()
	if errors.Is(err, unix.EPERM) {
		t.Skip(err)
	}
	if err != nil {
		t.Errorf("%v\n%s", err, output)
	}
}

func mustOpen(t *testing.T) *Tree {
	tree, err := Open("", t.Name())
	if err != nil {
		t.Fatal(err)
	}
	return tree
}

// here is a tree of this machine's.
func here(t *testing.T) *Tree {
	testtier.SkipIfQuick(t, "cgroups")
	tree, err := Open("", t.Name())
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() {
		tree.Close()
		if _, err := os.Stat(tree.own); err == nil {
			t.Errorf("%s is left", tree.own)
		}
	})
	return tree
}

// Children of a VM are in its cgroup and end with it, with any set of controllers.
func TestTheLifeOfACgroup(t *testing.T) {
	tree := here(t)
	t.Logf("%s bounds %v; lacks: %v", tree.own, tree.Bounds, tree.Missing)
	if err := tree.CheckFreezer(); err != nil {
		t.Error(err)
	}
	if isDelegated(tree.own) {
		t.Error("nobody has delegated it")
	}
	if err := unix.Setxattr(tree.own, "user.delegate", []byte("1"), 0); err != nil {
		t.Logf("not tried: what is delegated: %v", err)
	} else if !isDelegated(tree.own) {
		t.Error("it is delegated")
	}
	for _, attempt := range []string{"1.1.1", "1.1.2"} {
		leaf, err := tree.Prepare("vm", attempt, Limits{MemoryBytes: 64 << 20, CPUs: 100, Weight: 100, Processes: 10})
		if err != nil {
			t.Fatal(err)
		}
		cmd := inside(t, leaf, "/bin/sh", "-c", "sleep 100 & setsid sleep 100 & wait")
		for end := time.Now().Add(10 * time.Second); len(readFields(filepath.Join(leaf, "cgroup.procs"))) < 3; time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("what it forks is not with it: %q", readFields(filepath.Join(leaf, "cgroup.procs")))
			}
		}
		if err := tree.Remove("vm"); err == nil {
			t.Error("the cgroup of a VM that lives was removed")
		}
		if err := tree.Sweep(nil); err != nil {
			t.Error(err)
		}
		if err := writeControl(leaf, "cgroup.kill", "1"); err != nil {
			t.Fatal(err)
		}
		_ = cmd.Wait()
		for end := time.Now().Add(10 * time.Second); len(readFields(filepath.Join(leaf, "cgroup.procs"))) > 0; time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatal("what it has forked was not ended")
			}
		}
	}
	if err := tree.Sweep([]string{"vm"}); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(tree.vmDir("vm")); err != nil {
		t.Errorf("a VM that is known: %v", err)
	}
	if err := tree.Sweep(nil); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(tree.vmDir("vm")); err == nil {
		t.Error("the cgroup of a VM that is gone is left")
	}
}

// Any later daemon removes the tree of a killed one. Locked trees and those with processes are
// kept.
func TestWhatAKilledDaemonLeaves(t *testing.T) {
	tree := here(t)
	other := func(name string) *Tree {
		o, err := Open("", t.Name()+name)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := o.Prepare("vm", "1.1.1", Limits{}); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			_ = o.Sweep(nil)
			o.Close()
		})
		return o
	}
	killed := other(" killed")
	lives := other(" lives")
	runs := other(" runs")
	cmd := inside(t, filepath.Join(runs.vmDir("vm"), "1.1.1"), "/bin/sleep", "100")
	killed.releaseLock()
	runs.releaseLock()
	if err := tree.SweepOthers(t.Context()); err != nil {
		t.Error(err)
	}
	for dir, stays := range map[string]bool{killed.own: false, lives.vmDir("vm"): true, runs.vmDir("vm"): true, tree.Shims(): true} {
		if _, err := os.Stat(dir); (err == nil) != stays {
			t.Errorf("%s stays: %t, want %t", dir, err == nil, stays)
		}
	}
	_ = cmd.Process.Kill()
	_ = cmd.Wait()
	if err := tree.SweepOthers(t.Context()); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(runs.own); err == nil {
		t.Error("what has ended in the meantime is left")
	}
}

// inside starts a program in a fresh cgroup.
func inside(t testing.TB, leaf string, argv ...string) *exec.Cmd {
	t.Helper()
	cmd, err := startInside(leaf, argv...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = writeControl(leaf, "cgroup.kill", "1"); _ = cmd.Wait() })
	return cmd
}

func startInside(leaf string, argv ...string) (*exec.Cmd, error) {
	if err := os.Mkdir(leaf, 0o755); err != nil {
		return nil, err
	}
	fd, err := unix.Open(leaf, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: fd}
	return cmd, cmd.Start()
}

// The bounds hold where there are controllers: here, or else in a guest of ours,
// whose kernel has all of them.
func TestBounds(t *testing.T) {
	if testing.Short() {
		t.Skip("-short: a boot under emulation takes seconds")
	}
	var output string
	tree, err := Open("", t.Name())
	if err == nil {
		tree.Close()
	}
	if err == nil && slices.Equal(tree.Bounds, Controllers) {
		output = bounds()
	} else {
		output = boundsInAGuest(t)
		if !strings.Contains(output, "weights [400] [100] [10000] [20]\n") {
			t.Error("the daemon and the shims don't get CPU time first")
		}
	}
	t.Log("\n" + output)
	for _, want := range []string{"bounds cpu,memory,pids", "memory: held", "cpu: held", "pids: held", "left: nothing"} {
		if !strings.Contains(output, want+"\n") {
			t.Errorf("%q is missing", want)
		}
	}
}

func TestOpenChangesNothingInAnotherFileSystem(t *testing.T) {
	for name, below := range map[string]string{
		"an empty directory":               "",
		"a directory with missing parents": "a/b",
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			if _, err := Open(filepath.Join(dir, below), "x"); err == nil || !strings.Contains(err.Error(), "not in a cgroup2") {
				t.Errorf("the error is %v", err)
			}

			if entries, err := os.ReadDir(dir); err != nil || len(entries) > 0 {
				t.Errorf("the directory should exist and be empty, and has %v (%v)", entries, err)
			}
		})
	}
}
