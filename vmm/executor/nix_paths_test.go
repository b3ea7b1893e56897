package executor

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

func TestShareIsCreatedOnlyBeforeFirstStart(t *testing.T) {
	t.Parallel()
	s := newFakeNix(t)
	allowed := filepath.Join(t.TempDir(), "allowed")
	b := newBench(t, func(c *Config) {
		c.Nix = s
		c.AllowPaths = []string{allowed}
	})
	s.useDefaultScripts(filepath.Join(t.TempDir(), "tap"))
	s.script["share/microvm/virtiofs/journal/source"] = allowed + "/web/journal"
	s.script["share/microvm/virtiofs/data/source"] = "./data"
	a := flakeVM("1-1", 1)
	attempt := uint32(0)
	a.Spec.GetFlake().Config = &blixardv1.MicrovmConfig{
		Mounts:       []*blixardv1.MicrovmMount{{Source: allowed + "/disks/db.img", Kind: blixardv1.MountKind_MOUNT_KIND_IMAGE}},
		OtherStorage: []string{"./data"},
	}
	run := func() (vmm.Done, error) {
		attempt++
		i := newInstance("1-1", attempt)
		done, err := b.doAction(vmm.Action{Verb: vmm.Start, Instance: i, Assignment: a})
		if err == nil {
			b.must(vmm.Kill, i, nil)
			b.awaitDown(i)
		}
		return done, err
	}
	b.buildRunner(newInstance("1-1", 1), a)
	if _, err := run(); err != nil || !fileExists(allowed+"/disks") {
		t.Fatal(err)
	}
	for _, dir := range []string{allowed + "/web/journal", b.ownDisk("1-1", "directory") + "/data"} {
		if err := os.Remove(dir); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			b.reopenHost()
			if done, err := run(); err == nil || len(done.Missing) != 1 || !strings.Contains(err.Error(), dir) || fileExists(dir) {
				t.Fatalf("without %s: %v, %q", dir, err, done.Missing)
			}
		}
		mkdirErr := os.Mkdir(dir, 0o755)
		if _, err := run(); errors.Join(mkdirErr, err) != nil {
			t.Fatal(mkdirErr, err)
		}
	}

	a.Spec.GetFlake().Config.OtherStorage = nil
	if _, err := run(); err == nil || !strings.Contains(err.Error(), "no disk of the VM") {
		t.Errorf("a relative share without a directory volume: %v", err)
	}
}

func TestShareIsNotCreatedThroughLink(t *testing.T) {
	t.Parallel()
	s := newFakeNix(t)
	allowed := t.TempDir()
	outside := t.TempDir()
	b := newBench(t, func(c *Config) {
		c.Nix = s
		c.AllowPaths = []string{allowed}
	})
	s.script = map[string]string{"microvm-run": "", "share/microvm/virtiofs/data/source": allowed + "/link/data"}
	b.buildRunner(newInstance("1-1", 1), flakeVM("1-1", 1))

	// The build would refuse the link, so it appears afterwards.
	if err := os.Symlink(outside, allowed+"/link"); err != nil {
		t.Fatal(err)
	}
	if err := b.doVerb(vmm.Start, newInstance("1-1", 1), flakeVM("1-1", 1)); err == nil || fileExists(outside+"/data") {
		t.Error(err)
	}
}

func TestNixVMWithOtherSocketNameBecomesReady(t *testing.T) {
	t.Parallel()
	b, s := nixBench(t)
	s.useDefaultScripts(filepath.Join(t.TempDir(), "tap"))
	s.script["microvm-run"] = apiScript("control.socket")
	i := newInstance("1-1", 1)
	b.buildRunner(i, flakeVM("1-1", 1))
	b.must(vmm.Start, i, flakeVM("1-1", 1))
	b.awaitReady(i)
}

func TestNixHypervisorOpensAllowedBlockDevice(t *testing.T) {
	image := filepath.Join(t.TempDir(), "image")
	if err := os.WriteFile(image, append([]byte("content\n"), make([]byte, 4088)...), 0o600); err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command("losetup", "--find", "--show", image).Output()
	if err != nil {
		t.Skip("no loop device: ", err)
	}
	device := strings.TrimSpace(string(out))
	t.Cleanup(func() { exec.Command("losetup", "--detach", device).Run() })
	s := newFakeNix(t)
	b := newBench(t, func(c *Config) {
		c.Nix = s
		c.AllowPaths = []string{device}
	})
	b.h.nix.User = &shim.User{UID: 65534, GID: 65534}
	if err := errors.Join(os.Chmod(filepath.Dir(s.dir), 0o755), os.Chmod(s.dir, 0o755)); err != nil {
		t.Fatal(err)
	}
	s.script = map[string]string{"microvm-run": "echo $(id -u) reads $(head -n 1 <>" + device + ")"}
	a := flakeVM("1-1", 1)
	i := newInstance("1-1", 1)
	a.Spec.GetFlake().Config = &blixardv1.MicrovmConfig{Mounts: []*blixardv1.MicrovmMount{{Source: device, Kind: blixardv1.MountKind_MOUNT_KIND_IMAGE}}}
	b.buildRunner(i, a)
	b.must(vmm.Start, i, a)
	b.awaitConsole("1-1", "65534 reads content")
}
