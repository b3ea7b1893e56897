package mutants

import (
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
)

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
