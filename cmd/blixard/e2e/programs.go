package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"testing"

	"github.com/blixard/blixard/vmm/driver/fakevmm"
	"github.com/blixard/blixard/vmm/executor/isolate/cgroup"
	"github.com/blixard/blixard/vmm/testtier"
)

// bin is the directory of the programs that SetUp builds.
var bin string

// RunIfHelper never returns if the test program was started as a VM, a hypervisor or socat. TestMain calls it first.
func RunIfHelper() {
	if file := os.Getenv(witnessEnv); file != "" {
		runWitness(file)
	}
	if fakevmm.IsReexec() {
		fakevmm.Main()
	}
	if socket := os.Getenv(socatEnv); socket != "" {
		runSocat(socket)
	}
}

// SetUp builds the programs, and sets the environment of this process for all its clusters.
func SetUp(buildFlags ...string) (tearDown func(), err error) {
	dir, err := os.MkdirTemp("", "blixard-e2e-")
	if err != nil {
		return nil, err
	}
	if bin == "" {
		bin = dir
		if err := buildPrograms(dir, buildFlags); err != nil {
			return nil, errors.Join(err, os.RemoveAll(dir))
		}
	}

	if os.Getenv("BLIXARD_KVM") == "" { // probing KVM would take seconds per daemon
		os.Setenv("BLIXARD_KVM", "no")
	}
	os.Setenv("BLIXARD_GUEST_NICE", "0")                               // other tests keep the CPUs busy
	os.Setenv("BLIXARD_NETWORK_MODE", "rootless")                      // only nodes in namespaces of their own may change routes and rules
	os.Setenv("BLIXARD_TEMPLATE_DIR", filepath.Join(dir, "templates")) // one boot for all clusters
	os.Setenv("BLIXARD_CONTEXT_DIR", filepath.Join(dir, "contexts"))
	os.Unsetenv("BLIXARD_CONTEXT")
	os.Unsetenv("BLIXARD_TOKEN")

	return func() {
		removeEmptyCgroups()
		os.RemoveAll(dir)
	}, nil
}

func buildPrograms(dir string, flags []string) error {
	const commands = "github.com/blixard/blixard/cmd/"
	programs := []string{commands + "blixard", commands + "blixard-shim", commands + "blixard-disk"}
	build := exec.Command("go", slices.Concat([]string{"build", "-ldflags=-w", "-o", dir + "/"}, flags, programs)...)
	agent := exec.Command("go", "build", "-trimpath", "-buildvcs=false", "-ldflags=-s -w -buildid=", "-o", dir+"/", "github.com/blixard/blixard/cmd/blixard-guest")
	agent.Env = append(os.Environ(), "CGO_ENABLED=0") // an initrd has no C library
	for _, build := range []*exec.Cmd{build, agent} {
		if out, err := build.CombinedOutput(); err != nil {
			return fmt.Errorf("build the programs: %w\n%s", err, out)
		}
	}
	return nil
}

// removeEmptyCgroups removes the cgroups of the killed daemons, as the next daemon on this machine would.
func removeEmptyCgroups() {
	tree, err := cgroup.Open("", "e2e")
	if err != nil {
		return // then the daemons have had none
	}
	defer tree.Close()

	if err := tree.SweepOthers(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, "remove the cgroups of the daemons:", err)
	}
}

// guestFiles returns the kernel and the test guest that scripts/setup has prepared. The test is
// skipped if they or QEMU are missing.
func guestFiles(t testing.TB) (kernel, initrd string) {
	t.Helper()
	if runtime.GOARCH != "amd64" {
		t.Skip("our guest is for amd64")
	}
	if _, err := exec.LookPath("qemu-system-x86_64"); err != nil {
		t.Skip("there is no qemu-system-x86_64: scripts/setup installs it")
	}
	cache := testtier.CacheDir()
	kernel = filepath.Join(cache, "vmlinuz")
	initrd = filepath.Join(cache, "initrd")
	for _, f := range []string{kernel, initrd} {
		if !fileExists(f) {
			t.Skipf("there is no %s: scripts/setup makes it", f)
		}
	}
	return kernel, initrd
}
