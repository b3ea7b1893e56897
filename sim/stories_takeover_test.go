package sim

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
)

func TestVMsWithoutDisksStartOnTheHostOfTheirTakeOver(t *testing.T) {
	s := newStory(t, Config{})
	config := &blixardv1.MicrovmConfig{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, Vcpus: 1, MemoryBytes: 128 * blixardv1.MiB, HasInterfaces: true}
	flake := world.NewFlake("infra/0", config)
	spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: flake}}

	for _, name := range []string{"mail", "web"} {
		s.Do(client.NewOperation(&logv1.CreateVMOp{Name: name, Spec: spec, TakeOver: &logv1.TakeOver{Node: "n2"}}))
		if _, host := s.AwaitRunning(name); host.Name != "n2" {
			t.Errorf("%s runs on %s", name, host.Name)
		}
	}

	s.Heal()
	s.CheckEnd()
}
