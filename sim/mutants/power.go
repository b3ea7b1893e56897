package mutants

import (
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// Two VMs wait for ports, whose owners are deleted while their host is partitioned. No entry wakes the
// waiting VMs, although their status must now show that a host may fit later.
func deletePortOwners(s *sim.Story) {
	host := s.Machines[1]
	owners := []string{"a", "b"}
	for i, name := range owners {
		config := &blixardv1.MicrovmConfig{
			Hypervisor:    blixardv1.Hypervisor_HYPERVISOR_QEMU,
			Vcpus:         1,
			MemoryBytes:   256 * blixardv1.MiB,
			HasInterfaces: true,
			Ports:         []*blixardv1.PortForward{{HostPort: 8000 + uint32(i), GuestPort: 80}},
		}
		vm := sim.ImageVM()
		vm.Source = &blixardv1.VMSpec_Flake{Flake: world.NewFlake("infra/0", config)}
		vm.Require = map[string]string{"name": host.Name}

		s.MustDo(client.Create, name, vm)
		s.AwaitRunning(name)
		s.MustDo(client.Create, "after-"+name, vm)
	}

	s.Inject(fault.Isolate{Node: host.Number(), For: 12 * time.Second})
	for _, name := range owners {
		s.MustDo(client.Delete, name, nil)
		s.Wait(4 * time.Second)
	}
	s.Heal()
	s.CheckEnd()
}

// A guest that may be restarted twice crashes again and again, and so does the daemon of its host.
func crashBeyondLimit(s *sim.Story) {
	vm := sim.WaitVM()
	vm.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE
	vm.MaxRestarts = 2
	s.MustDo(client.Create, "a", vm)

	for range 3 {
		_, host := s.AwaitRunning("a")
		s.Inject(fault.GuestCrash{Node: host.Number()})
		s.Wait(10 * time.Second)
		s.Inject(fault.Crash{Node: host.Number(), After: time.Second})
		s.Wait(10 * time.Second)
	}
	s.Heal()
	s.CheckEnd()
}
