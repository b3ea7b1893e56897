package executor

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guest/tsc"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/testtier"
)

// A runner that accepts extra arguments gets a QMP socket, and -incoming as a target. Other runners
// start unchanged, and cannot be targets.
func TestNixCommandAddsQMPSocketIfSupported(t *testing.T) {
	b, s := nixBench(t)
	s.useDefaultScripts("/nowhere/tap")
	s.script["share/microvm/hypervisor"] = "qemu\n"
	words := func(c driver.Command) string {
		for _, e := range c.Env {
			if v, ok := strings.CutPrefix(e, nix.ArgsEnv+"="); ok {
				return v
			}
		}
		return "none"
	}
	i := newInstance("1-7", 1)
	p := b.h.newVM("1-7").paths
	if err := os.MkdirAll(p.Run, 0o700); err != nil {
		t.Fatal(err)
	}
	prepared := func(takes bool) driver.Command {
		t.Helper()
		s.script["microvm-run"] = "exec qemu"
		if takes {
			s.script["microvm-run"] = "# " + nix.ArgsEnv + "\nexec qemu"
		}
		a := flakeVM("1-7", 1)
		a.Runner = &logv1.Runner{StorePath: filepath.Join(s.dir, fmt.Sprint("runner", takes))}
		s.writeRunner(a.Runner.StorePath)
		c, err := b.h.nix.PrepareCommand(t.Context(), driver.Boot{Dir: p, Assignment: a, Instance: i})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	c := prepared(false)
	if words(c) != "none" || c.Shape != "" {
		t.Errorf("%q, %q", words(c), c.Shape)
	}
	if _, err := b.h.nix.PrepareIncoming(p, c); err == nil {
		t.Error("it would take a guest")
	}
	c = prepared(true)
	if words(c) != "-qmp unix:qmp,server=on,wait=off" || !strings.HasPrefix(c.Shape, "runner="+filepath.Join(s.dir, "runnertrue")+"\n") {
		t.Errorf("%q, %q", words(c), c.Shape)
	}
	c, err := b.h.nix.PrepareIncoming(p, c)
	if err != nil || words(c) != "-qmp unix:qmp,server=on,wait=off -S -incoming unix:in" {
		t.Errorf("%q, %v", words(c), err)
	}
	// The symlinks of the previous start are removed.
	prepared(false)
	if to, err := os.Readlink(filepath.Join(p.Run, driver.QMPSocket)); err == nil {
		t.Errorf("the link to %s is left", to)
	}
}

// A Nix guest migrates with its disk, although QEMU's user can enter only its working directory.
func TestNixGuestMigrates(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	if os.Geteuid() != 0 {
		t.Skip("only root can run something as another user")
	}
	t.Run("directory", func(t *testing.T) { testNixGuestMigrates(t, nil) })
	t.Run("image", func(t *testing.T) {
		testNixGuestMigrates(t, &blixardv1.MicrovmConfig{Volumes: []*blixardv1.MicrovmVolume{{Image: "data.img", SizeBytes: 16 << 20}}})
	})
}

func testNixGuestMigrates(t *testing.T, config *blixardv1.MicrovmConfig) {
	s := newFakeNix(t)
	with := func(c *Config) { c.Nix = s }
	r := &migrationFixture{t: t, from: newGuestBench(t, with), to: newGuestBench(t, with), source: newInstance(migratingUID, 1), index: 100}
	r.from.h.cfg.OpenMigration = r.openMigration
	r.from.cfg.OpenMigration = r.openMigration
	for _, h := range []*Host{r.from.h, r.to.h} {
		h.nix.User = &shim.User{UID: 65534, GID: 65533}
	}
	kernel, err1 := r.from.store.Path(t.Context(), r.from.kernel.Digest)
	initrd, err2 := r.from.store.Path(t.Context(), r.from.initrd.Digest)
	for name, from := range map[string]string{"kernel": kernel, "initrd": initrd} {
		b, err := os.ReadFile(from)
		if err := errors.Join(err1, err2, err, os.WriteFile(filepath.Join(s.dir, name), b, 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(os.Chmod(filepath.Dir(s.dir), 0o755), os.Chmod(s.dir, 0o755)); err != nil {
		t.Fatal(err)
	}
	clock := ""
	if khz, err := tsc.KHz(); err == nil {
		clock = fmt.Sprintf("tsc_early_khz=%d tsc=reliable ", khz)
	}
	s.script = map[string]string{
		"share/microvm/hypervisor": "qemu\n",
		"microvm-run": "# " + nix.ArgsEnv + `
if [ ! -e 'data.img' ]; then
  truncate -s 16M data.img
fi
exec qemu-system-x86_64 -M microvm,acpi=on,pit=off,pic=off -global virtio-mmio.force-legacy=false -accel tcg -cpu max -m size=131080K \
  -nodefaults -no-user-config -display none -no-reboot -chardev stdio,id=s,signal=off -serial chardev:s \
  -drive id=vda,format=raw,file=data.img,if=none -device virtio-blk-device,drive=vda,serial=data \
  -kernel ` + s.dir + `/kernel -initrd ` + s.dir + `/initrd \
  -append "console=ttyS0 quiet panic=-1 reboot=t nokaslr mitigations=off cryptomgr.notests ` + clock + `blixard.count=data blixard.tick=50ms"`,
	}
	r.a = flakeVM(migratingUID, 1)
	r.a.Spec.GetFlake().Config = config
	path := r.from.buildRunner(r.source, r.a)
	r.a.Runner = &logv1.Runner{StorePath: path}
	r.a.Spec.GetFlake().StorePath = path // or the target would build its own
	r.from.must(vmm.Start, r.source, r.a)
	r.from.awaitConsole(migratingUID, "tick 3 ")
	i := shim.Instance{UID: migratingUID, Generation: 1, Index: r.index + 1, Attempt: 1}
	r.to.buildRunner(i, r.a)
	r.startTarget()
	r.startSend()
	if p := r.awaitOutcome(); p.HandedOver != r.index {
		t.Fatalf("%+v", p)
	}
	r.to.awaitReport("loaded", i, func(p vmm.Report) bool { return p.Incoming == vmm.Loaded })
	before := r.assertNoGaps()
	r.to.must(vmm.TakeOver, i, switchedAssignment(r.a, r.index))
	awaitProgress(r.to)
	if now := r.assertNoGaps(); now <= before {
		t.Errorf("it has counted to %d, and before to %d", now, before)
	}
	assertNoTicks(r.from)
	assertDiskCounts(t, filepath.Join(r.to.h.newVM(migratingUID).paths.WorkDir(), "data.img"), before)
	// The run directory has only a symlink to the user's directory.
	if st, err := os.Lstat(filepath.Join(r.from.h.newVM(migratingUID).paths.Run, driver.WorkLink)); err != nil || st.Mode()&os.ModeSymlink == 0 {
		t.Error(st, err)
	}
	// Another process's socket in place of QEMU's is rejected.
	run := r.to.h.newVM(migratingUID).paths.Run
	own := filepath.Join(run, driver.WorkLink, driver.QMPSocket)
	if err := os.Rename(own, own+"-kept"); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("unix", own)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := driver.DialHypervisor(t.Context(), filepath.Join(run, driver.QMPSocket)); !errors.Is(err, driver.ErrWrongPeer) {
		t.Errorf("a socket of root's: %v", err)
	}
	l.Close()
	if err := os.Rename(own+"-kept", own); err != nil {
		t.Fatal(err)
	}
	c, err := driver.DialHypervisor(t.Context(), filepath.Join(run, driver.QMPSocket))
	if err != nil {
		t.Fatal(err)
	}
	c.Close()

	// The drive of a package is not a volume, so a snapshot would lack it.
	if err := r.to.takeSnapshot(i, r.a); (err == nil) != (config != nil) {
		t.Errorf("the snapshot: %v", err)
	}
	r.to.must(vmm.Stop, i, nil)
	r.to.awaitDown(i)
}
