package kvm

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unsafe"

	"github.com/blixard/blixard/vmm/testtier"
)

func TestKernelStructSizes(t *testing.T) {
	a := unsafe.Sizeof(regs{})
	b := unsafe.Sizeof(sregs{})
	c := unsafe.Sizeof(memoryRegion{})
	if a != 144 || b != 312 || c != 32 {
		t.Fatal(a, b, c)
	}
}

func TestKVMCanBeTurnedOff(t *testing.T) {
	result, err := Probe(No, t.TempDir(), "1")
	if err != nil {
		t.Fatal(err)
	}
	if result.Usable || !strings.Contains(result.Why, "--kvm no") {
		t.Errorf("got %+v, want an unusable KVM and the flag as the reason", result)
	}
}

// This test opens the real device. If that is emulated, each probe runs until its timeout.
func TestDecide(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	if Use(os.Getenv("BLIXARD_KVM")) == No {
		t.Skip("BLIXARD_KVM=no forbids opening " + device)
	}

	dir := t.TempDir()
	decide := func(use Use, boot string) Result {
		t.Helper()
		a, err := Probe(use, dir, boot)
		if err != nil {
			t.Fatal(err)
		}
		return a
	}
	a := decide(Auto, "1") // must return even with a broken KVM
	t.Logf("auto: %+v", a)
	if a.Why == "" {
		t.Error("auto gives no reason")
	}
	if _, err := os.Stat(device); err != nil {
		if a, err := Probe(Yes, dir, "1"); err == nil || !strings.Contains(err.Error(), device) {
			t.Errorf("yes without %s: %+v, %v", device, a, err)
		}
		return
	}
	if a := decide(Yes, "1"); !a.Usable {
		t.Errorf("yes: %+v", a)
	}
	if _, err := os.Stat(filepath.Join(dir, cache)); (err == nil) != a.Usable {
		t.Errorf("only a usable KVM is a lasting fact: %+v, and its file: %v", a, err)
	}
	if err := os.WriteFile(filepath.Join(dir, cache), []byte(`{"usable":true,"why":"a test","boot":"1"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if again := decide(Auto, "1"); again.Why != "a test" {
		t.Errorf("a kept answer of this boot was not used: %+v", again)
	}
	if again := decide(Auto, "2"); again.Why == "a test" {
		t.Error("an answer of another boot was used")
	}
}
