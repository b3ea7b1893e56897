package mutants

import (
	"net/netip"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// The promises about floating addresses.
const (
	addressIsKept     = "a floating address is not given up without cause"
	addressYields     = "a floating address is not taken from another machine"
	addressHandedOver = "a drain or a shutdown hands a floating address over within a second"
)

var floatingAddress = netip.MustParseAddr("192.168.7.210")

func mustAdd(s *sim.Story, address string) {
	s.Wait(5 * time.Second) // for the hosts' reports of their subnets
	mustSend(s, &logv1.AddFloatingAddressOp{Address: address})
}

// addAddress adds floatingAddress, and returns its holder.
func addAddress(s *sim.Story) *world.Machine {
	mustAdd(s, floatingAddress.String())
	s.Until("a host holds the address", time.Minute, func() bool { return holderOtherThan(s, nil) != nil })
	return holderOtherThan(s, nil)
}

func holderOtherThan(s *sim.Story, old *world.Machine) *world.Machine {
	for _, m := range s.Machines {
		if m != old && m.Floating.Holds(floatingAddress) {
			return m
		}
	}
	return nil
}

// One holder after the other blocks the published port.
func blockHolders(s *sim.Story) {
	addAddress(s)
	spec := restartedReplica()
	spec.Interfaces = []*blixardv1.Interface{{Ports: []*blixardv1.PortForward{{HostPort: 8080, GuestPort: 80}}}}
	s.MustDo(client.Create, "web", spec)

	for range 2 {
		holder := holderOtherThan(s, nil)
		s.Inject(fault.BlockPorts{Node: holder.Number(), Ports: "even", For: time.Hour})
		s.Until("the address has moved", time.Minute, func() bool { return holderOtherThan(s, holder) != nil })
		s.Wait(10 * time.Second)
	}
	s.Heal()
	s.CheckEnd()
}

// The daemon of the holder hangs, and its router continues with the old table.
func pauseHolder(s *sim.Story) {
	holder := addAddress(s)
	s.Inject(fault.Pause{Node: holder.Number(), For: time.Minute})
	s.Wait(time.Minute)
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
		s.Wait(time.Minute)
		if !holder.Floating.Holds(floatingAddress) {
			s.Fail(addressIsKept, "%s has lost the address", holder.Name)
		}
	})
	s.CheckEnd()
}
