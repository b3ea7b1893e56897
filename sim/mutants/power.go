package mutants

import (
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
)

// powerBugs are the bugs of starts and stops.
var powerBugs = []Mutant{
	{Name: "OneRestartTooMany", What: "a VM is restarted once more than max_restarts allows", Caught: []string{policy}, Story: crashBeyondLimit},
	{Name: "StartSkipsPorts", What: "a stopped VM starts with a port that another one has published since", Caught: []string{ports}, Story: lendPort},
	{Name: "StartSkipsVolumes", What: "a stopped VM starts with a volume that another one writes", Caught: []string{oneWriter}, Story: lendVolume},
}

const releasedEarly = "only a VM that has ended is deallocated"

// lend runs a second VM with the spec of a stopped one, and then tries to start the first one.
func lend(s *sim.Story, vm *blixardv1.VMSpec) {
	s.UploadImage()
	s.MustDo(client.Create, "a", vm)
	s.AwaitRunning("a")
	s.MustDo(client.Stop, "a", nil)
	s.Until("a is deallocated", time.Minute, func() bool { return s.View().VM("a").GetDeallocated() })
	s.MustDo(client.Create, "b", vm)
	s.AwaitRunning("b")
	s.Do(&client.Operation{Verb: client.Start, Name: "a"})
	s.MustDo(client.Stop, "b", nil)
	s.Until("b is deallocated", time.Minute, func() bool { return s.View().VM("b").GetDeallocated() })
	s.MustDo(client.Start, "a", nil)
	s.AwaitRunning("a")
	s.Heal()
	s.CheckEnd()
}

func lendPort(s *sim.Story) {
	vm := sim.ImageVM()
	vm.Interfaces = []*blixardv1.Interface{{Ports: []*blixardv1.PortForward{{HostPort: 8080, GuestPort: 80}}}}
	lend(s, vm)
}

func lendVolume(s *sim.Story) {
	s.CreateVolume()
	lend(s, sim.VolumeVM())
}

// A guest that may be restarted twice crashes again and again, and so does the daemon of its host.
func crashBeyondLimit(s *sim.Story) {
	vm := sim.WaitVM()
	vm.RestartPolicy, vm.MaxRestarts = blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE, 2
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
