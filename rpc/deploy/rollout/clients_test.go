package rollout

import (
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestPlanSaysWhatServiceSeesOfItsClients(t *testing.T) {
	const (
		root     = blixardv1.NetworkMode_NETWORK_MODE_ROOT
		rootless = blixardv1.NetworkMode_NETWORK_MODE_ROOTLESS
	)
	for _, c := range []struct {
		name     string
		hosts    int
		mode     blixardv1.NetworkMode
		address  string
		hostMode bool
		followed string
		want     string // empty: no note is about clients
	}{
		{name: "one host", hosts: 1, mode: root, address: "0.0.0.0"},
		{name: "loopback", hosts: 2, mode: root, address: "127.0.0.1"},
		{name: "IPv6", hosts: 1, mode: root, want: "sees IPv6 clients with a substitute address"},
		{name: "no root", hosts: 1, mode: rootless, want: "web can't see the IP addresses"},
		{name: "two hosts", hosts: 2, mode: root, want: "substitute address. If it needs the real ones, 'blixard address update 192.0.2.50 --service shop/web'"},
		{name: "host mode", hosts: 2, mode: root, hostMode: true, want: "other hosts refuse them"},
		{name: "followed", hosts: 2, mode: root, followed: "shop/web", want: "192.0.2.50 follows it"},
	} {
		cluster := newFake(t, c.hosts)
		cluster.Addresses = []*blixardv1.Address{{Address: "192.0.2.50", Service: c.followed}}
		for _, node := range cluster.Nodes {
			node.Status.NetworkMode = c.mode
		}
		web := service("web", "w:1")
		port := &blixardv1.PortForward{Address: c.address, HostPort: 80, GuestPort: 80, HostMode: c.hostMode}
		web.Spec.Interfaces = []*blixardv1.Interface{{Ports: []*blixardv1.PortForward{port}}}

		notes := strings.Join(cluster.planOf(shop(web)).Notes, "\n")
		if !strings.Contains(notes, c.want) || strings.Contains(notes, "clients") != (c.want != "") {
			t.Errorf("%s: the notes are %q, want %q", c.name, notes, c.want)
		}
	}
}

func TestPlanSaysWhichClientsAServiceInAPodSees(t *testing.T) {
	cluster := newFake(t, 1)
	cluster.Nodes[0].Status.NetworkMode = blixardv1.NetworkMode_NETWORK_MODE_ROOTLESS
	web := service("web", "w:1", "data")
	web.Spec.Interfaces = []*blixardv1.Interface{{Ports: []*blixardv1.PortForward{{HostPort: 80, GuestPort: 80}}}}

	notes := strings.Join(cluster.planOf(shop(web, service("worker", "w:1", "data"))).Notes, "\n")
	if !strings.Contains(notes, "web can't see the IP addresses") {
		t.Errorf("the notes are %q", notes)
	}
}

func TestPlanLeavesAddressWithIngressOfDomain(t *testing.T) {
	cluster := newFake(t, 2)
	cluster.Addresses = []*blixardv1.Address{{Address: "192.0.2.50"}}
	for _, node := range cluster.Nodes {
		node.Status.NetworkMode = blixardv1.NetworkMode_NETWORK_MODE_ROOT
	}
	web := service("web", "w:1")
	web.Spec.Interfaces = []*blixardv1.Interface{{Ports: []*blixardv1.PortForward{{HostPort: 8080, GuestPort: 80}}}}
	web.Spec.Domains = []string{"shop.example.com"}

	notes := strings.Join(cluster.planOf(shop(web)).Notes, "\n")
	if !strings.Contains(notes, "web sees") || strings.Contains(notes, "address update") {
		t.Errorf("the notes are %q", notes)
	}
}

func TestUpdateMentionsIPv6ClientsOnlyForNewPorts(t *testing.T) {
	publishing := func(image string, port uint32) *Project {
		web := service("web", image)
		web.Spec.Interfaces = []*blixardv1.Interface{{Ports: []*blixardv1.PortForward{{HostPort: port, GuestPort: port}}}}
		return shop(web)
	}
	cluster := newFake(t, 1)
	cluster.Nodes[0].Status.NetworkMode = blixardv1.NetworkMode_NETWORK_MODE_ROOT
	cluster.deploy(publishing("w:1", 80))

	for port, want := range map[uint32]bool{80: false, 25: true} {
		notes := strings.Join(cluster.planOf(publishing("w:2", port)).Notes, "\n")
		if strings.Contains(notes, "IPv6") != want {
			t.Errorf("an update with the port %d has the notes %q", port, notes)
		}
	}
}
