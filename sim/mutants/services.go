package mutants

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
)

// serviceBugs are the bugs of services and their replicas.
var serviceBugs = []Mutant{
	{Name: "ServiceAddressChanges", What: "each replica gets another address for its service", Caught: []string{check.ServiceKeepsAddress}},
	{Name: "ReplicaServesAtOnce", What: "a replica gets connections before it listens", Caught: []string{check.OnlyHealthyReplicas}},
	{Name: "ConnectionsAreCut", What: "a replica stops while it has open connections", Caught: []string{check.WithdrawnBeforeStop}, Story: restartAndDrainReplica},
	{Name: "DrainStopsLastReplica", What: "a drain does not wait for another replica", Caught: []string{check.KeepsLastReplica}, Story: restartAndDrainReplica},
}

// The only replica can't move live. The VM restarts while the daemon of another host hangs, and then its host is drained.
func restartAndDrainReplica(s *sim.Story) {
	spec := sim.ReplaceVM()
	spec.Service, spec.Hypervisor, spec.Source = "web", blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR, &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}
	s.MustDo(client.Create, "web", spec)
	_, host := s.AwaitRunning("web")
	for range 5 {
		s.Wait(time.Minute)
		s.Inject(fault.Pause{Node: s.Another(host, s.Leader()).Number(), For: 5 * time.Second})
		s.MustDo(client.Restart, "web", nil)
	}
	s.Wait(time.Minute)
	s.Do(&client.Operation{Verb: client.Drain, Name: host.Name, Drain: &logv1.DrainOp{Name: host.Name}})
	s.Until("a stand-in exists", time.Minute, func() bool { return check.HasStandIn(&s.Newest, s.Newest.VMs["web"]) })
	s.Heal()
	s.CheckEnd()
}
