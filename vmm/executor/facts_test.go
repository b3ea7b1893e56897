package executor

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver/kvm"
	"github.com/blixard/blixard/vmm/meminfo"
)

// A hypervisor that fails to start, hangs or is not allowed is left out of the facts.
func TestFactsListOnlyUsableHypervisors(t *testing.T) {
	defer func(d time.Duration) { firstTestTimeout = d }(firstTestTimeout)
	dir := t.TempDir()
	program := func(name, script string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte("#!/bin/sh\n"+script+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
		return path
	}
	ch := blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR
	fc := blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER
	q := blixardv1.Hypervisor_HYPERVISOR_QEMU
	good := program("good", "echo cloud-hypervisor v53.0")
	for _, c := range []struct {
		name     string
		programs map[blixardv1.Hypervisor]string
		allowed  []blixardv1.Hypervisor
		want     []blixardv1.Hypervisor
	}{
		{"there", map[blixardv1.Hypervisor]string{ch: good, fc: program("fc", "echo Firecracker v1.16.1"), q: "/nowhere"}, nil, []blixardv1.Hypervisor{ch, fc, blixardv1.Hypervisor_HYPERVISOR_PROCESS}},
		{"broken", map[blixardv1.Hypervisor]string{ch: program("broken", "exit 1"), fc: program("mute", "true"), q: program("hangs", "exec sleep infinity")}, nil, []blixardv1.Hypervisor{blixardv1.Hypervisor_HYPERVISOR_PROCESS}},
		{"forbidden", map[blixardv1.Hypervisor]string{ch: good, fc: good, q: good}, []blixardv1.Hypervisor{ch}, []blixardv1.Hypervisor{ch}},
	} {
		if c.name == "broken" { // these programs fail with any timeout
			firstTestTimeout = time.Second
		} else {
			firstTestTimeout = waitTimeout
		}
		b := newBench(t, func(cfg *Config) {
			cfg.Programs = c.programs
			cfg.Hypervisors = c.allowed
			cfg.KVM = kvm.No
		})
		f := b.awaitObserved("facts", func(o vmm.Observed) bool { return o.Facts != nil }).Facts
		var got []blixardv1.Hypervisor
		for _, h := range f.Hypervisors {
			got = append(got, h.Hypervisor)
			if h.Version == "" || len(h.Capabilities) == 0 || h.Kvm {
				t.Errorf("%s: %v", c.name, h)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: has %v, want %v", c.name, got, c.want)
		}
		if f.Kvm.GetUsable() || f.Kvm.GetWhy() != "turned off by --kvm no" {
			t.Errorf("%s: %v", c.name, f.Kvm)
		}
	}
}

func writeScript(t *testing.T, script string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "program")
	if err := os.WriteFile(path, []byte("#!/bin/sh\n"+script+"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	return path
}

// A test of a program that times out is reported as that, and is repeated.
func TestTimeOutIsNotALastingFact(t *testing.T) {
	defer func(d time.Duration) { firstTestTimeout = d }(firstTestTimeout)
	firstTestTimeout = time.Second
	const q = blixardv1.Hypervisor_HYPERVISOR_QEMU
	for _, slow := range []string{"--version", "-M"} {
		program := writeScript(t, `[ "$1" = `+slow+` ] && until [ -e "$0.fast" ]; do sleep 0.1; done; echo QEMU 9.0`)
		b := newBench(t, func(c *Config) {
			c.Programs = map[blixardv1.Hypervisor]string{q: program}
			c.Hypervisors = []blixardv1.Hypervisor{q}
		})
		f := b.awaitObserved("facts", func(o vmm.Observed) bool { return o.Inventory }).Facts
		if len(f.Hypervisors) != 0 || len(f.UnusableHypervisors) != 1 || !strings.Contains(f.UnusableHypervisors[0].Why, "did not answer in time") {
			t.Errorf("with a slow %s: %v", slow, f)
		}
		if err := os.WriteFile(program+".fast", nil, 0o600); err != nil {
			t.Fatal(err)
		}
		b.awaitObserved("QEMU", func(o vmm.Observed) bool {
			return len(o.Facts.GetHypervisors()) == 1 && len(o.Facts.GetUnusableHypervisors()) == 0
		})
	}
}

func TestUpgradeOfHypervisorChangesItsCapabilities(t *testing.T) {
	t.Parallel()
	program := writeScript(t, "echo Firecracker v1.12.1")
	b := newBench(t, func(c *Config) {
		c.Programs = map[blixardv1.Hypervisor]string{firecrackerKind: program}
		c.Hypervisors = []blixardv1.Hypervisor{firecrackerKind}
	})
	awaitSnapshots := func(want bool) {
		b.awaitObserved("Firecracker", func(o vmm.Observed) bool {
			all := o.Facts.GetHypervisors()
			return len(all) == 1 && slices.Contains(all[0].Capabilities, logv1.Capability_CAPABILITY_SNAPSHOT) == want
		})
	}
	awaitSnapshots(false)
	if err := os.Rename(writeScript(t, "echo Firecracker v1.16.1"), program); err != nil {
		t.Fatal(err)
	}
	awaitSnapshots(true)
}

// A guest keeps its power button while its hypervisor's program is missing. The next start finds the program.
func TestGuestSurvivesFailedTestOfItsHypervisor(t *testing.T) {
	t.Parallel()
	r := cloudRig(t)
	i := newInstance("1-1", 1)
	a := r.vm("1-1", "")
	r.must(vmm.Start, i, a)
	r.awaitConsole(i.UID, "tick 1 ")
	program := r.cfg.Programs[cloudKind]
	if err := os.Rename(program, program+".away"); err != nil {
		t.Fatal(err)
	}
	r.reopenHost()
	r.must(vmm.Stop, i, a)
	r.awaitConsole(i.UID, "power button, shutting down")
	r.awaitExit(i, vocab.Exited)
	if err := os.Rename(program+".away", program); err != nil {
		t.Fatal(err)
	}
	i.Attempt++
	r.must(vmm.Start, i, a)
}

func TestHostKeepsPartOfItsMemory(t *testing.T) {
	machine, err := meminfo.Read()
	if err != nil {
		t.Fatal(err)
	}
	total := machine.TotalBytes >> 20
	for configured, want := range map[uint64]uint64{0: total - total/16 - max(total/32, 384), 700: 700} {
		h := &Host{cfg: Config{Capacity: &logv1.Resources{MemoryMib: configured, DiskMib: 1}}}
		if got, err := h.measureCapacity(); got.GetMemoryMib() != want {
			t.Errorf("with --memory %d: got %v (%v), want %d MiB", configured, got, err, want)
		}
	}
}
