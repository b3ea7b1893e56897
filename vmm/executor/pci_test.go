package executor

import (
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
)

// missingDevice is in a PCI domain that no machine has.
var missingDevice = &logv1.Device{Kind: "gpu", Address: "fffe:01:00.0"}

func TestFactsExplainUnusableDevice(t *testing.T) {
	t.Parallel()
	b := newBench(t, func(c *Config) { c.Devices = []*logv1.Device{missingDevice} })

	facts := b.awaitObserved("the facts", func(o vmm.Observed) bool { return o.Facts != nil }).Facts
	if len(facts.Devices) != 0 || len(facts.UnusableDevices) != 1 || !strings.Contains(facts.UnusableDevices[0].Why, "does not exist") {
		t.Errorf("got the devices %v, and the unusable ones %v", facts.Devices, facts.UnusableDevices)
	}
}

func TestStartChecksDevices(t *testing.T) {
	t.Parallel()
	missing := []*logv1.Device{missingDevice}
	for _, c := range []struct {
		name, want        string
		offered, reserved []*logv1.Device
	}{
		{name: "not reserved", offered: missing, want: "which the cluster has not reserved"},
		{name: "not offered", reserved: missing, want: "does not offer the device"},
		{name: "unusable", offered: missing, reserved: missing, want: "does not exist"},
	} {
		t.Run(c.name, func(t *testing.T) {
			builder := newFakeNix(t)
			builder.script = map[string]string{
				"microvm-run":               "exit 0",
				"share/microvm/hypervisor":  "qemu\n",
				"share/microvm/pci-devices": missingDevice.Address + "\n",
			}
			b := newBench(t, func(config *Config) {
				config.Nix = builder
				config.Devices = c.offered
			})

			instance := newInstance("1-7", 1)
			assignment := flakeVM("1-7", 1)
			assignment.Devices = c.reserved
			_ = b.doVerb(vmm.Start, instance, assignment) // the exit has the error
			if exit := b.awaitExit(instance, vocab.StartFailed); !strings.Contains(exit.Message, c.want) {
				t.Errorf("got %q, want %q", exit.Message, c.want)
			}
		})
	}
}
