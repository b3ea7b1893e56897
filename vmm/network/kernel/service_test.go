package kernel_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/network/router"
)

const (
	serviceAddress  = "10.211.200.1"
	serviceAddress6 = "fd0b:0:0:1::c801"
)

// addReplica returns a healthy replica of a service in the network shop, which publishes port 80.
func (h *host) addReplica(name string) *guest {
	g := h.addGuest(name, "shop", publish("", 80)...)
	g.row.Service = "shop/web"
	g.row.Replica = logv1.ReplicaState_REPLICA_STATE_SERVING
	g.ServiceAddress = serviceAddress
	g.ServiceAddress6 = serviceAddress6
	return g
}

// leadsTo checks that new flows reach each of some servers, and no other.
func (w *world) leadsTo(from *netnstest.Namespace, to string, want ...string) {
	w.t.Helper()
	for _, network := range []string{"tcp", "udp"} {
		seen := map[string]bool{}
		for i := 0; i < 10 || (len(seen) < len(want) && i < 500); i++ {
			greeting, err := ask(from, network, to, testTimeout)
			w.must(err)
			seen[strings.Fields(greeting)[0]] = true
		}
		if got := slices.Sorted(maps.Keys(seen)); !slices.Equal(got, want) {
			w.t.Fatalf("%s to %s leads to %v, want %v", network, to, got, want)
		}
	}
}

func TestServiceLeadsToHealthyReplicas(t *testing.T) {
	w := newWorld(t, 2)
	h1 := w.hosts[0]
	h2 := w.hosts[1]
	a := h1.addReplica("a")
	b := h2.addReplica("b")
	client := h1.addGuest("client", "shop")
	stranger := h1.addGuest("stranger", "default")
	leadsTo := func(want ...string) {
		t.Helper()
		w.push()
		w.leadsTo(client.Namespace, at(serviceAddress, 7), want...)
		w.leadsTo(client.Namespace, at(serviceAddress6, 7), want...)

		// Among equal replicas, each host gives its published ports to its own.
		w.leadsTo(w.outside, at(h1.address(), 80), want[0])
		w.leadsTo(w.outside, at(h2.address6(), 80), want[len(want)-1])
		w.leadsTo(h1.Namespace, "127.0.0.1:80", want[0])
	}
	leadsTo("a", "b")
	w.leadsTo(a.Namespace, at(serviceAddress, 7), "a", "b")
	w.leadsTo(a.Namespace, at(serviceAddress6, 7), "a", "b")
	w.reaches(client.Namespace, at(serviceAddress, 7), "b "+client.Address)
	w.reachesNone(stranger.Namespace, "", at(serviceAddress, 7), at(serviceAddress6, 7))

	w.leadsTo(a.Namespace, at(h2.address(), 80), "a")
	w.needs("nft")
	h1.Run("nft list ruleset") // nft aborts at some valid rules

	// Unhealthy replicas get connections only while no other one is healthy.
	a.row.Replica = logv1.ReplicaState_REPLICA_STATE_FALLBACK
	leadsTo("b")
	b.row.Replica = logv1.ReplicaState_REPLICA_STATE_FALLBACK
	leadsTo("a", "b")
	a.row.Replica = logv1.ReplicaState_REPLICA_STATE_SERVING
	b.row.Replica = logv1.ReplicaState_REPLICA_STATE_SERVING

	w.table.Peers[1].Suspect = true
	leadsTo("a")
	open := []net.Conn{w.connect(client.Namespace, at(serviceAddress, 7)), w.connect(w.outside, at(h2.address(), 80))}
	datagrams, err := client.Dial("udp", nil, at(serviceAddress, 7), testTimeout)
	w.must(err)
	defer datagrams.Close()
	answers := func(want string) {
		w.eventually("a flow of datagrams", func() error {
			datagrams.Write([]byte("?"))
			if got, _ := readLine(datagrams, time.Second); !strings.HasPrefix(got, want+" ") {
				return fmt.Errorf("got %q, want %s", got, want)
			}
			return nil
		})
	}
	answers("a")
	a.row.Replica = logv1.ReplicaState_REPLICA_STATE_DOWN
	a.row.PortsReleased = true
	leadsTo("b")
	answers("b")
	w.echoes(open...)
	w.leadsTo(a.Namespace, at(serviceAddress, 7), "a")

	for state, isRefused := range map[logv1.ReplicaState]bool{logv1.ReplicaState_REPLICA_STATE_DOWN: true, logv1.ReplicaState_REPLICA_STATE_STARTING: false} {
		b.row.Replica = state
		w.push()
		for from, to := range map[*netnstest.Namespace]string{client.Namespace: at(serviceAddress, 7), w.outside: at(h1.address(), 80), h1.Namespace: "127.0.0.1:80"} {
			_, err := ask(from, "tcp", to, map[bool]time.Duration{true: testTimeout, false: silence}[isRefused])
			if err == nil || errors.Is(err, syscall.ECONNREFUSED) != isRefused {
				t.Errorf("with %v, the connection to %s ended with %v", state, to, err)
			}
		}
	}
}

func TestReplicaSeesClientsOfItsOwnHost(t *testing.T) {
	w := newWorld(t, 3)
	a := w.hosts[0].addReplica("a")
	b := w.hosts[1].addReplica("b")
	empty := w.hosts[2]
	for _, port := range publish("", 81) {
		port.HostMode = true
		a.Ports = append(a.Ports, port)
		b.Ports = append(b.Ports, port)
	}
	w.push()

	for _, port := range []int{80, 81} {
		w.reaches(w.outside, at(a.host.address(), port), "a "+netnstest.Address(outsideNumber))
		w.reaches(w.outside, at(b.host.address6(), port), "b "+netnstest.Address6(outsideNumber))
	}
	w.leadsTo(w.outside, at(empty.address(), 80), "a", "b")
	w.reaches(w.outside, at(empty.address(), 80), "a "+empty.publicSource())

	// In host mode, a host without a replica passes on only its own programs and guests.
	w.reachesNone(w.outside, "", at(empty.address(), 81), at(empty.address6(), 81))
	w.leadsTo(empty.Namespace, "127.0.0.1:81", "a", "b")
	w.needs("nft")
	empty.Run("nft list ruleset")
}

func TestServiceConnectionsSurviveMoves(t *testing.T) {
	w := newWorld(t, 3)
	h1 := w.hosts[0]
	h2 := w.hosts[1]
	h3 := w.hosts[2]
	a := h1.addReplica("a")
	h1.addReplica("b")
	h2.addReplica("c")
	w.push()
	var conns []net.Conn
	for range 10 {
		conns = append(conns,
			w.connect(a.Namespace, at(serviceAddress, 7)), w.connect(a.Namespace, at(serviceAddress6, 7)),
			w.connect(w.outside, at(h1.address(), 80)), w.connect(w.outside, at(h1.address6(), 80)))
	}
	for _, target := range []*host{h2, h3, h1, h2} {
		w.must(target.client.Attach(a.row.Uid, []router.Attachment{{UID: a.row.Uid, MAC: a.Mac, Tap: a.tap}}))
		w.must(a.host.client.SendFlows(t.Context(), a.row.Uid, func(ctx context.Context) (router.Stream, error) {
			here, there := net.Pipe()
			go target.client.ReceiveFlows(ctx, a.row.Uid, there)
			return here, nil
		}))
		a.moveTo(target)
		w.push()
		w.echoes(conns...)
	}
}

func TestConnectionsSurviveHandoverOfFloatingAddress(t *testing.T) {
	w := floatingWorld(t)
	conns := []net.Conn{w.connect(w.outside, at(floatingAddresses[0], 80)), w.connect(w.outside, at(floatingAddresses[1], 80))}
	w.assign(w.hosts[1])
	for _, f := range w.table.FloatingAddresses {
		f.PreviousNodeId = w.hosts[0].id
	}
	w.hosts[1].extendLease(time.Hour)
	w.push()
	w.hosts[0].awaitHeld(0)
	w.hosts[1].awaitAnnounced()
	w.echoes(conns...)
	w.reachesWeb()
	w.needs("nft")
	w.hosts[1].Run("nft list ruleset")
}

func TestContainersOfPodAreSeparateGuests(t *testing.T) {
	w := newWorld(t, 1)
	h := w.hosts[0]
	a := h.addReplica("a")
	b := h.addReplica("b")
	client := h.addGuest("client", "shop")
	stranger := h.addGuest("stranger", "default")

	var attachments []router.Attachment
	for _, g := range []*guest{a, b, client, stranger} {
		g.row.Uid = "pod"
		attachments = append(attachments, router.Attachment{UID: "pod", MAC: g.Mac, Tap: g.tap})
	}
	w.must(h.client.Attach("pod", attachments))
	w.table.Endpoints = []*logv1.Endpoint{{Uid: "pod", Containers: w.table.Endpoints}}
	w.push()

	w.leadsTo(client.Namespace, at(serviceAddress, 7), "a", "b")
	w.leadsTo(a.Namespace, at(serviceAddress6, 7), "a", "b")
	w.leadsTo(w.outside, at(h.address(), 80), "a", "b")

	stranger.Run("ip addr add %s dev lo", client.Address)
	w.reachesNone(stranger.Namespace, stranger.Address, at(a.Address, 7), at(serviceAddress, 7))
	w.reachesNone(stranger.Namespace, client.Address, at(a.Address, 7))
}
