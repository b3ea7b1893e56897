package kernel_test

import (
	"net"
	"testing"

	"github.com/blixard/blixard/vmm/bootspec"
)

func TestIngressReachesOnlyThePortsOfDomains(t *testing.T) {
	w := newWorld(t, 2)
	ingress := w.hosts[0].addGuest("ingress", "default")
	ingress.row.Service = bootspec.IngressService
	neighbor := w.hosts[0].addGuest("neighbor", "default")

	for i, name := range []string{"near", "far"} {
		site := w.hosts[i].addGuest(name, "shop")
		site.row.Domains = []string{"shop.example.org:7", "unused.example.org:8000"}
		w.serveEcho(site.Namespace, name, ":8001")
		w.push()
		w.eventually("the ingress reaches "+name, func() error {
			_, err := ask(ingress.Namespace, "tcp", at(site.Address, 7), testTimeout)
			return err
		})

		w.reachesNone(ingress.Namespace, "", at(site.Address, 8001), at(site.Address6, 7))
		w.reachesNone(neighbor.Namespace, "", at(site.Address, 7))
		if _, err := site.Dial("tcp", &net.TCPAddr{Port: 8000}, at(ingress.Address, 7), silence); err == nil {
			t.Errorf("%s has connected to the ingress from the port of its domain", name)
		}

		site.row.Domains = nil
		w.push()
		w.reachesNone(ingress.Namespace, "", at(site.Address, 7))
	}
}
