package mutants

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
)

// powerBugs are the bugs of the options of a start or a stop.
var powerBugs = []Mutant{
	{
		Name: "OrderedGraceStays", What: "the grace period of one restart also applies to the next guest",
		Caught: []string{grace}, Story: restartAtOnceThenReboot, Config: deafVMs,
	},
	{Name: "OneRestartTooMany", What: "a VM is restarted once more than max_restarts allows", Caught: []string{policy}, Story: crashBeyondLimit},
}

// A guest that ignores its power button is restarted without a grace period. Later its host is rebooted.
func restartAtOnceThenReboot(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.WaitVM())
	s.AwaitRunning("a")
	s.Do(client.NewOperation(&logv1.PowerOp{Name: "a", Run: true, Restart: true, StopGraceMs: new(uint32(0))}))
	s.Wait(10 * time.Second)
	_, host := s.AwaitRunning("a")
	s.Inject(fault.Reboot{Node: host.Number(), For: time.Second})
	s.Until("it is off", 2*time.Minute, func() bool { return !host.On })
}

// A guest that may be restarted twice crashes again and again, and so does the daemon of its host.
func crashBeyondLimit(s *sim.Story) {
	vm := sim.WaitVM()
	vm.Restart, vm.MaxRestarts = logv1.RestartPolicy_RESTART_POLICY_ON_FAILURE, 2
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
