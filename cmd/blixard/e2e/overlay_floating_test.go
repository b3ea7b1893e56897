package e2e

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/testtier"
)

// awaitHolder waits until exactly one machine has an address, and returns its node. The nodes in except don't count.
func (o *overlay) awaitHolder(address string, except ...*Node) (holder *Node) {
	o.t.Helper()
	o.Eventually(time.Minute, "one holder of "+address, func() error {
		holders := slices.DeleteFunc(slices.Clone(o.nodes), func(n *Node) bool { return !strings.Contains(o.machines[n].Run("ip addr"), address+"/") })
		if len(holders) != 1 || slices.Contains(except, holders[0]) {
			return fmt.Errorf("%d machines have it", len(holders))
		}
		holder = holders[0]
		return nil
	})
	return holder
}

func TestOverlayFloatingAddressSurvivesItsHost(t *testing.T) {
	t.Parallel()
	o := startOverlay(t, &logv1.Settings{LeaseMs: 15_000, RenewMs: 1000}, threeHosts...)
	o.Must(append([]string{"address", "create"}, floatingAddresses...)...)
	lost := o.awaitHolder(floatingAddresses[0])
	o.run(lost, "web", withPorts("80:7")...)
	answers := func() {
		t.Helper()
		for _, a := range floatingAddresses {
			o.awaitEcho(o.client, "tcp", net.JoinHostPort(a, "80"))
		}
	}
	answers()
	o.unplug(lost)
	answers()
	o.Await("web", bootTimeout, "runs elsewhere", runsElsewhereThan(lost))
	if list := o.Must("address", "list"); strings.Count(list, "Held") != 2 || strings.Contains(list, lost.Name) {
		t.Errorf("after the loss of %s:\n%s", lost.Name, list)
	}
}

func TestOverlayFloatingAddressIsHandedOver(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	o := startOverlay(t, &logv1.Settings{LeaseMs: 6000, RenewMs: 1000}, threeHosts...)
	for address, why := range map[string]string{
		netnstest.Address(overlayClient): "already answers", netnstest.Address6(overlayClient): "already answers",
		netnstest.Address(2): "node n2", "198.51.100.1": "no host",
	} {
		if r := o.Run("address", "create", address); r.code == 0 || !strings.Contains(r.err, why) {
			t.Errorf("add %s: %v", address, r)
		}
	}
	address := floatingAddresses[0]
	o.Must("address", "create", address)
	if list := o.Must("address", "list"); strings.Count(list, "\n") != 2 {
		t.Errorf("refused addresses are listed:\n%s", list)
	}
	if nodes := o.Must("node", "list", "-o", "json"); strings.Contains(nodes, address) {
		t.Errorf("a node reports the floating address: %s", nodes)
	}

	drained := o.awaitHolder(address)
	o.Must("node", "drain", "--yes", drained.Name)
	holder := o.awaitHolder(address, drained)
	o.Must("node", "uncordon", drained.Name)

	for _, n := range o.nodes {
		n.Kill()
	}
	time.Sleep(20 * time.Second) // longer than the lease and the lifetime of the address together
	if !strings.Contains(o.machines[holder].Run("ip addr"), address+"/") {
		t.Fatal("an outage of the daemons has ended the address")
	}
	for _, n := range o.nodes {
		if n != holder {
			n.Start()
		}
	}
	next := o.awaitHolder(address, holder)
	holder.Start()
	o.AwaitReady()

	next.must(o.Command(testContext(t), "node", "stop-vms", "--data-dir", next.DataDir, "--run-dir", next.RunDir).Run())
	last := o.awaitHolder(address, next)
	o.Must("address", "delete", address)
	o.Eventually(time.Minute, "the release", func() error {
		_, err := o.machines[last].Try("! ip addr | grep %s/", address)
		return err
	})
	t.Log(o.Must("events"))
}

// BenchmarkOverlayFloatingDrain measures how long no host answers at a floating address during a drain. The client
// connects to a closed port every 2 ms, and each host refuses that at once.
func BenchmarkOverlayFloatingDrain(b *testing.B) {
	o := startOverlay(b, tolerantLease(), threeHosts...)
	address := floatingAddresses[0]
	o.Must("address", "create", address)
	k := &talker{}
	go func() {
		for last := time.Now(); b.Context().Err() == nil; time.Sleep(2 * time.Millisecond) {
			if _, err := o.client.Dial("tcp", nil, address+":9", 20*time.Millisecond); errors.Is(err, syscall.ECONNREFUSED) {
				k.gap.Store(max(k.gap.Load(), int64(time.Since(last))))
				last = time.Now()
			}
		}
	}()
	var silences []time.Duration
	for b.Loop() {
		holder := o.awaitHolder(address)
		k.gap.Store(0)
		o.Must("node", "drain", "--yes", holder.Name)
		o.awaitHolder(address, holder)
		o.Must("node", "uncordon", holder.Name)
		time.Sleep(time.Second)
		silences = append(silences, time.Duration(k.gap.Load()))
	}
	slices.Sort(silences)
	b.ReportMetric(silences[len(silences)/2].Seconds()*1000, "median-silence-ms")
	b.ReportMetric(silences[len(silences)-1].Seconds()*1000, "max-silence-ms")
}
