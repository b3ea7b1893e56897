package mutants

import (
	"slices"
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
	{Name: "DrainRestartsTwoReplicas", What: "a drain does not wait for the replicas on other hosts", Caught: []string{check.OneReplicaAtATime}, Story: drainTwoReplicas},
	{
		Name: "SecondClaimAccepted", What: "two services can have one domain",
		Caught: []string{check.OneOwnerOfDomain, "a forbidden request is refused"}, Harder: sim.Domains,
	},
	{Name: "UpstreamStaysOpen", What: "the ingress still reaches the port of a removed domain", Caught: []string{check.IngressIsConfined}, Harder: sim.Domains},
	{
		Name: "DomainIgnoresHealth", What: "the ingress uses replicas that start or stop",
		Caught: []string{check.OnlyHealthyReplicas, check.WithdrawnBeforeStop}, Harder: sim.Domains,
	},
}

// restartedReplica returns the spec of a replica that can't move live.
func restartedReplica() *blixardv1.VMSpec {
	spec := sim.ReplaceVM()
	spec.Service = "web"
	spec.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR
	spec.Source = &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}
	return spec
}

// The hosts of two replicas are drained together.
func drainTwoReplicas(s *sim.Story) {
	var hosts []string
	for _, name := range []string{"web-1", "web-2"} {
		s.MustDo(client.Create, name, restartedReplica())
		_, host := s.AwaitRunning(name)
		hosts = append(hosts, host.Name)
	}
	s.Wait(time.Minute)

	for _, host := range hosts {
		s.Do(&client.Operation{Verb: client.Drain, Name: host, Drain: &logv1.DrainOp{Name: host}})
	}
	s.Until("both hosts are empty", 10*time.Minute, func() bool {
		first := s.Newest.VMs["web-1"].Placement
		second := s.Newest.VMs["web-2"].Placement
		return !slices.Contains(hosts, first.GetNode()) && !slices.Contains(hosts, second.GetNode())
	})
	s.Heal()
	s.CheckEnd()
}

// The only replica restarts while the daemon of another host hangs, and then its host is drained.
func restartAndDrainReplica(s *sim.Story) {
	s.MustDo(client.Create, "web", restartedReplica())
	_, host := s.AwaitRunning("web")

	for range 5 {
		s.Wait(time.Minute)
		s.Inject(fault.Pause{Node: s.Another(host, s.Leader()).Number(), For: 5 * time.Second})
		s.MustDo(client.Restart, "web", nil)
	}

	s.Wait(time.Minute)
	s.Do(&client.Operation{Verb: client.Drain, Name: host.Name, Drain: &logv1.DrainOp{Name: host.Name}})
	s.Until("the replica has left", 5*time.Minute, func() bool { return s.Newest.VMs["web"].Placement.GetNode() != host.Name })
	s.Heal()
	s.CheckEnd()
}
