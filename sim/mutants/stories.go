package mutants

import (
	"cmp"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
)

// A host's daemon and shims are paused for longer than its lease.
func frozenHost(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	_, host := s.AwaitRunning("a")
	s.Inject(fault.Freeze{Node: host.Number(), For: 2 * time.Minute})
	s.Wait(2 * time.Minute)
}

// A host loses its database, and joins again before the long lease of its VM has ended.
func hostWithoutDatabase(s *sim.Story) {
	s.MustDo(client.Create, "db", sim.WaitVM())
	_, host := s.AwaitRunning("db")
	s.Inject(fault.DatabaseLost{Node: host.Number(), After: time.Second})
	s.Wait(2 * time.Minute)
}

// cautious returns a world with the lease of 15 s, for stories in which a guest must outlast a short disturbance.
func cautious(c sim.Config) sim.Config {
	c.Settings = proto.CloneOf(cmp.Or(c.Settings, &logv1.Settings{}))
	c.Settings.LeaseMs = record.CautiousLeaseMs
	return c
}

var quickRenewal = sim.Config{Settings: &logv1.Settings{RenewMs: 1000, DriftPpm: 1000}}

// A host's messages are lost, while old Grants reach it late.
func lateGrant(s *sim.Story) {
	for _, name := range []string{"a", "b", "c"} {
		s.MustDo(client.Create, name, sim.ReplaceVM())
	}
	s.AwaitRunning("c")

	host := s.Another(s.Leader())
	delayIncoming(s, host, 13*time.Second)
	s.Wait(1200 * time.Millisecond)
	dropOutgoing(s, host, 2*time.Minute)
	s.Wait(2 * time.Minute)
}

// A server votes, crashes, and is asked again in the same term, by the partitioned old leader. The
// order of the requests is random, so the story repeats.
func votesTwice(s *sim.Story) {
	s.Wait(time.Second) // until each follower knows that all three vote
	for range 12 {
		old := s.Leader()
		s.Inject(fault.Isolate{Node: old.Number(), For: 8 * time.Second})
		s.Until("another leader", 10*time.Second, func() bool {
			leader := s.Leader()
			return leader != nil && leader != old
		})

		elected := s.Leader()
		voter := s.Another(old, elected)
		cutLink(s, old, elected, 20*time.Second)
		cutLink(s, voter, elected, 20*time.Second)

		// Crash before the new leader's first entry arrives, and return together with the old leader.
		s.Inject(fault.Crash{Node: voter.Number(), After: 6 * time.Second})
		s.Wait(22 * time.Second)
		s.Until("a leader", 20*time.Second, func() bool { return s.Leader() != nil })
	}
}

var oneServer = sim.Config{Servers: 1, Hosts: 2}

// A partitioned leader is paused repeatedly, so that it doesn't notice the loss of its quorum. A
// host reaches only that leader.
func deposedLeaderGrants(s *sim.Story) {
	leader := s.Leader()
	host := s.Machines[3]
	runOnHost(s, host, "a", sim.ReplaceVM())

	for _, m := range s.Machines {
		if m != leader && m != host {
			cutLink(s, m, leader, time.Minute)
			cutLink(s, m, host, time.Minute)
		}
	}

	for range 5 {
		s.Inject(fault.Pause{Node: leader.Number(), For: 9 * time.Second})
		s.Wait(9200 * time.Millisecond)
	}
}

var oneMoreHost = sim.Config{Servers: 3, Hosts: 1}

// A leader appends the fence of an earlier term, although the host has received Grants since.
func oldFence(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	_, host := s.AwaitRunning("a")
	node := s.View().NodeByName(host.Name)
	const longEnough = 1 << 60
	fence := &logv1.FenceOp{NodeId: node.Id, Epoch: node.Host.Epoch, Term: s.Term() - 1, WaitedNs: longEnough}
	s.Clients.Forge(&logv1.Command{Op: &logv1.Command_Fence{Fence: fence}})
	s.Wait(20 * time.Second)
}

// A leader proposes a fence before the host's leases can have expired.
func hastyFence(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	_, host := s.AwaitRunning("a")
	node := s.View().NodeByName(host.Name)
	fence := &logv1.FenceOp{NodeId: node.Id, Epoch: node.Host.Epoch, Term: s.Term(), WaitedNs: int64(5 * time.Second)}
	s.Clients.Forge(&logv1.Command{Op: &logv1.Command_Fence{Fence: fence}})
	s.Wait(20 * time.Second)
}

// The room on each host changes, but none of their records.
func changeOvercommit(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	s.AwaitRunning("a")
	op := &logv1.SetSettingsOp{Settings: &logv1.Settings{VcpuOvercommitMilli: 7000}}
	s.Clients.Do(client.NewOperation(op))
}

// The lease setting is shortened while a partitioned host still holds a longer lease.
func shortenLease(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	_, host := s.AwaitRunning("a")
	s.Inject(fault.Isolate{Node: host.Number(), For: time.Minute})
	s.Inject(fault.Settle{Lease: 4 * time.Second, Renew: time.Second, Long: time.Minute})
	s.Wait(40 * time.Second)
}

// A host returns while its fence is proposed. The followers confirm the leader, and their disks delay the entry.
func grantWhileFencing(s *sim.Story) {
	const window = 6 * time.Second
	host := s.Machines[3]
	runOnHost(s, host, "a", sim.ReplaceVM())

	s.Inject(fault.Isolate{Node: host.Number(), For: window + 1500*time.Millisecond})
	awaitSuspect(s, host)
	for _, m := range s.ServerMachines() {
		if m != s.Leader() {
			s.Inject(fault.DiskStall{Node: m.Number(), For: window + 2*time.Second})
		}
	}
	s.Wait(30 * time.Second)
}
