package mutants

import (
	"net/netip"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/lan"
	"github.com/blixard/blixard/sim/network"
	"github.com/blixard/blixard/sim/world"
)

// The promises about floating addresses.
const (
	addressMoves      = "a floating address is on a host that is ready"
	addressIsKept     = "a floating address is not given up without cause"
	addressYields     = "a floating address is not taken from another machine"
	addressHandedOver = "a drain or a shutdown hands a floating address over within a second"
)

// floatingBugs are the bugs of floating addresses.
var floatingBugs = []Mutant{
	{Name: "SuspectKeepsAddress", What: "a floating address waits for the fence of its host", Caught: []string{addressMoves}, Story: pauseHolder},
	{Name: "LeasedHolderYields", What: "a host with a lease gives up its address at an answer", Caught: []string{addressIsKept}, Story: pauseHolder},
	{Name: "HolderNeverYields", What: "a host without a lease keeps an address that has moved", Caught: []string{addressYields}, Story: pauseHolder},
	{Name: "AddressIsAnnouncedOnce", What: "clients keep sending to a host that has yielded", Caught: []string{atRest}, Story: isolateSuccessor},
	{
		Name: "AddressEndsWithLease", What: "an outage of the servers ends a floating address", Caught: []string{addressIsKept},
		Story: stopAllDaemons, Config: sim.Config{Settings: &logv1.Settings{LongLeaseMs: 60_000, MaxVmLeaseMs: 60_000}},
	},
	{Name: "DrainKeepsAddress", What: "a floating address stays on a drained host", Caught: []string{addressMoves}, Story: handAddressOver},
	{Name: "AnsweredProbeIsIgnored", What: "the cluster takes the address of another machine", Caught: []string{addressYields}, Story: addPrinter},
}

var floatingAddress = netip.MustParseAddr("192.168.7.210")

func mustAdd(s *sim.Story, address string) {
	s.Wait(5 * time.Second) // for the hosts' reports of their subnets
	if op := s.Do(client.NewOperation(&logv1.AddFloatingAddressOp{Address: address})); op.Error != nil {
		s.Fail("a story continues", "%v: %v", op, op.Error)
	}
}

// addAddress adds floatingAddress, and returns its holder.
func addAddress(s *sim.Story) *world.Machine {
	mustAdd(s, floatingAddress.String())
	s.Until("a host holds the address", time.Minute, func() bool { return holderOtherThan(s, nil) != nil })
	return holderOtherThan(s, nil)
}

func holderOtherThan(s *sim.Story, old *world.Machine) *world.Machine {
	if i := slices.IndexFunc(s.Machines, func(m *world.Machine) bool { return m != old && m.Floating.Holds(floatingAddress) }); i >= 0 {
		return s.Machines[i]
	}
	return nil
}

// The daemon of the holder hangs, and its router continues with the old table.
func pauseHolder(s *sim.Story) {
	s.Inject(fault.Pause{Node: addAddress(s).Number(), For: time.Minute})
	s.Wait(time.Minute)
	s.Heal()
	s.CheckEnd()
}

// The first holder has yielded, and can't reach its successor for a while. So it takes the address again without a
// lease, and announces it.
func isolateSuccessor(s *sim.Story) {
	first := addAddress(s)
	s.Inject(fault.Pause{Node: first.Number(), For: time.Hour})
	s.Until("the holder yields", time.Minute, func() bool { return !first.Floating.Holds(floatingAddress) })
	second := holderOtherThan(s, first)
	for _, link := range []network.Link{{From: first.Index, To: second.Index}, {From: second.Index, To: first.Index}} {
		s.Net.Cut[link]++
	}
	s.Until("the first holder takes the address again", time.Minute, func() bool { return first.Floating.Holds(floatingAddress) })
	clear(s.Net.Cut)
	s.Heal()
	s.CheckEnd()
}

// No daemon runs for much longer than a lease, and then the cluster is restored from a backup.
func stopAllDaemons(s *sim.Story) {
	holder := addAddress(s)
	s.RestoreAfter(func() {
		for _, m := range s.Machines {
			m.StopDaemon(true)
		}
		if s.Wait(time.Minute); !holder.Floating.Holds(floatingAddress) {
			s.Fail(addressIsKept, "%s has lost the address", holder.Name)
		}
	})
	s.CheckEnd()
}

// The holder is drained. Later the leader has the address, and shuts down.
func handAddressOver(s *sim.Story) {
	handsOver := func(from *world.Machine) *world.Machine {
		if !s.RunUntil(time.Second, func() bool { return holderOtherThan(s, from) != nil && !from.Floating.Holds(floatingAddress) }) {
			s.Wait(0)
			s.Fail(addressHandedOver, "%s has not passed the address on", from.Name)
		}
		return holderOtherThan(s, from)
	}
	drain := func(m *world.Machine) {
		s.Do(&client.Operation{Verb: client.Drain, Name: m.Name, Drain: &logv1.DrainOp{Name: m.Name}})
	}
	first := addAddress(s)
	drain(first)
	handsOver(first)
	s.MustDo(client.RestoreNode, first.Name, nil)

	leader := s.Leader()
	others := slices.DeleteFunc(slices.Clone(s.Machines), func(m *world.Machine) bool { return m == leader || !m.IsMember })
	for _, m := range others {
		drain(m)
	}
	for _, m := range others {
		s.MustDo(client.RestoreNode, m.Name, nil)
	}
	next := others[0] // of equal hosts, the first gets the address
	lease := next.Floating.LeaseDeadline
	s.Until("the next holder has just had a Grant", time.Minute, func() bool { return next.Floating.LeaseDeadline != lease })
	leader.BeginShutdown()
	handsOver(leader)
}

// The address of a printer is added.
func addPrinter(s *sim.Story) {
	mustAdd(s, lan.PrinterAddress)
	s.Wait(time.Minute)
	s.CheckEnd()
}
