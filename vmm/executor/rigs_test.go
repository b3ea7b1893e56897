package executor

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/kvm"
	"github.com/blixard/blixard/vmm/hypervisor"
)

func processRig(t *testing.T) rig {
	const script = `trap '%s' TERM; echo "up name=$BLIXARD_NAME uid=$BLIXARD_UID attempt=$BLIXARD_ATTEMPT"; %s; n=0; while :; do n=$((n+1)); echo "tick $n "; sleep 0.05; done`
	return rig{
		bench: newBench(t), kind: hypervisor.Get(blixardv1.Hypervisor_HYPERVISOR_PROCESS), button: "power button",
		vm: func(uid, behave string) *logv1.Assignment {
			onTerm := `echo "power button, shutting down"; exit 0`
			first := ":"
			switch word, code, _ := strings.Cut(behave, "="); word {
			case "deaf":
				onTerm = `echo "power button, ignored"`
			case "exit":
				first = "exit " + code
			}
			return scriptVM(uid, fmt.Sprintf(script, onTerm, first))
		},
		exits: map[string]vmm.Exit{"exit": {Reason: vocab.Exited}, "exit=7": {Reason: vocab.Exited, Code: 7}},
	}
}

func qemuRig(t *testing.T) rig {
	b := newGuestBench(t)
	return rig{
		bench: b.bench, kind: hypervisor.Get(blixardv1.Hypervisor_HYPERVISOR_QEMU), button: "power button",
		socket: driver.QMPSocket, hasDiskStats: true, agent: true, real: true,
		vm: b.tickingVM(blixardv1.Hypervisor_HYPERVISOR_QEMU),
		exits: map[string]vmm.Exit{
			"exit": {Reason: vocab.Exited}, "exit=7": {Reason: vocab.Exited, Code: 7},
			"panic": {Reason: vocab.Panicked, Code: 1}, "reboot": {Reason: vocab.Rebooted},
		},
	}
}

// q35Rig uses QEMU's q35 machine, which has PCI devices instead of MMIO, and resets differently.
func q35Rig(t *testing.T) rig {
	r := qemuRig(t)
	vm := r.vm
	r.vm = func(uid, behave string) *logv1.Assignment {
		a := vm(uid, behave)
		a.Spec.Machine = blixardv1.Machine_MACHINE_Q35
		return a
	}
	maps.DeleteFunc(r.exits, func(behave string, _ vmm.Exit) bool { return behave != "reboot" })
	return r
}

func cloudRig(t *testing.T) rig       { return fakeRig(cloudKind, fakeBench(t, cloudKind)) }
func firecrackerRig(t *testing.T) rig { return fakeRig(firecrackerKind, fakeBench(t, firecrackerKind)) }

func jailedRig(t *testing.T) rig {
	if os.Geteuid() != 0 {
		t.Skip("only root can use Firecracker's jailer")
	}
	return fakeRig(firecrackerKind, jailBench(t, firecrackerKind))
}

func fakeRig(h blixardv1.Hypervisor, b *bench) rig {
	return httpRig(h, guestBench{b, b.putArtifact([]byte("\x7fELF, and the rest is of no importance")), b.putArtifact([]byte("an initrd"))})
}

// realRig runs real guests under a hypervisor of BLIXARD_VMMS.
func realRig(h blixardv1.Hypervisor, jailer string) func(*testing.T) rig {
	return func(t *testing.T) rig {
		r := httpRig(h, newGuestBench(t, func(c *Config) {
			c.Hypervisors = []blixardv1.Hypervisor{h}
			c.Jailer = jailer
			c.Programs = map[blixardv1.Hypervisor]string{h: vmmPath(hypervisor.Get(h).Program)}
		}))
		r.real = true
		r.agent = true
		return r
	}
}

// httpRig returns the rig of cloud-hypervisor or Firecracker.
func httpRig(h blixardv1.Hypervisor, b guestBench) rig {
	r := rig{
		bench: b.bench, kind: hypervisor.Get(h), button: "power button", socket: driver.APISocket, hasDiskStats: h == cloudKind, vm: b.tickingVM(h),
		exits: map[string]vmm.Exit{"exit": {Reason: vocab.Exited}, "panic": {Reason: vocab.Panicked, Code: 1}, "reboot": {Reason: vocab.Rebooted}},
	}
	if h == firecrackerKind { // Firecracker cannot distinguish a power-off from a reset
		r.button = "ctrl-alt-del"
		r.exits["reboot"] = vmm.Exit{Reason: vocab.Exited}
	}
	return r
}

// tickingVM returns a value for rig.vm.
func (b guestBench) tickingVM(h blixardv1.Hypervisor) func(uid, behave string) *logv1.Assignment {
	return func(uid, behave string) *logv1.Assignment {
		cmdline := "blixard.tick=50ms"
		if behave != "" {
			cmdline += " blixard.behave=" + behave
		}
		a := b.imageVM(uid, cmdline)
		a.Hypervisor = h
		return a
	}
}

func vmmPath(program string) string { return filepath.Join(os.Getenv("BLIXARD_VMMS"), program) }

// skipWithoutVMMs skips a test unless the programs of BLIXARD_VMMS can run guests here.
func skipWithoutVMMs(t *testing.T, programs []string) {
	if len(programs) == 0 {
		return
	}
	if os.Getenv("BLIXARD_VMMS") == "" {
		t.Skipf("not tested: set BLIXARD_VMMS to a directory with %s", strings.Join(programs, " and "))
	}
	for _, program := range programs {
		if _, err := exec.LookPath(vmmPath(program)); err != nil {
			t.Skipf("not tested: BLIXARD_VMMS has no %s: %v", program, err)
		}
	}
	if slices.Contains(programs, "jailer") && os.Geteuid() != 0 {
		t.Skip("not tested: only root can use Firecracker's jailer")
	}
	found, err := kvm.Probe(testKVM(), t.TempDir(), "")
	if err != nil {
		t.Fatal(err)
	}
	if !found.Usable {
		t.Skipf("not tested: %s needs KVM, and BLIXARD_KVM=auto or yes: %s", programs[0], found.Why)
	}
}

// testKVM returns whether the guests of the tests use KVM.
func testKVM() kvm.Use { return cmp.Or(kvm.Use(os.Getenv("BLIXARD_KVM")), kvm.No) }

// fakeBench uses the test binary as the hypervisor: see package fakevmm.
func fakeBench(t *testing.T, h blixardv1.Hypervisor) *bench {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	fake := filepath.Join(t.TempDir(), hypervisor.Get(h).Program)
	if err := os.Link(self, fake); err != nil { // a symlink would lead through directories that other users cannot enter
		t.Fatal(err)
	}
	b := newBench(t, onlyHypervisor(h), func(c *Config) {
		c.Programs = map[blixardv1.Hypervisor]string{h: fake}
		c.Jailer = noJailer
	})
	if b.h.installed(h).driver == nil {
		t.Fatal("the host has not found the fake")
	}
	return b
}

// onlyHypervisor allows one hypervisor, and programs. Otherwise the host would run QEMU twice each time that it is opened.
func onlyHypervisor(h blixardv1.Hypervisor) func(*Config) {
	return func(c *Config) { c.Hypervisors = []blixardv1.Hypervisor{h, blixardv1.Hypervisor_HYPERVISOR_PROCESS} }
}
