package dns

import (
	"fmt"
	"strings"
	"testing"

	"github.com/miekg/dns"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/network/netplan"
)

func TestIngressLearnsWhereEachRequestGoes(t *testing.T) {
	replica := func(address string, state logv1.ReplicaState, domains ...string) *logv1.Endpoint {
		iface := &logv1.EndpointInterface{Mac: address, Address: address, Address6: "fd00::" + address}
		return &logv1.Endpoint{Uid: address, Service: domains[0], Replica: state, Domains: domains, Interfaces: []*logv1.EndpointInterface{iface}}
	}
	table := netplan.NewTable(1)
	table.Apply(&logv1.NetworkTable{Endpoints: []*logv1.Endpoint{
		replica("10.0.0.1", logv1.ReplicaState_REPLICA_STATE_SERVING, "shop.org:8000", "*.shop.org:81"),
		replica("10.0.0.2", logv1.ReplicaState_REPLICA_STATE_WITHDRAWN, "shop.org:8000"),
		replica("10.0.0.3", logv1.ReplicaState_REPLICA_STATE_STARTING, "new.org:80"),
		replica("10.0.0.4", logv1.ReplicaState_REPLICA_STATE_DOWN, "old.shop.org:80"),
	}})
	ask := func(service, name string) (got string) {
		z := zone{table: table, client: &logv1.Endpoint{Service: service}}
		request := new(dns.Msg).SetQuestion(name+".blixard.internal.", dns.TypeANY)
		if z.mustWait(request) {
			return "no reply"
		}
		for _, record := range z.answer(request).Answer {
			got += strings.TrimPrefix(fmt.Sprint(record), record.Header().String())
		}
		return strings.TrimSuffix(strings.TrimPrefix(got, "0 0 "), ".blixard.internal.")
	}

	cases := []struct{ rule, name, want string }{
		{"a domain leads to its healthy replica", "Shop.org._https", "8000 10.0.0.1._address"},
		{"whose name is its address", "10.0.0.1._address", "10.0.0.1"},
		{"HTTP redirects", "shop.org._http", "9308 127.0.0.1._address"},
		{"a domain may order", "shop.org._order", "9200 127.0.0.1._address"},
		{"another name may not", "other.org._order", "9404 127.0.0.1._address"},
		{"and leads nowhere", "10.0.0.1._address._https", "9404 127.0.0.1._address"},
		{"a wildcard covers one label", "a.shop.org._https", "81 10.0.0.1._address"},
		{"and not two", "a.b.shop.org._https", "9404 127.0.0.1._address"},
		{"a wildcard never orders", "a.shop.org._order", "9404 127.0.0.1._address"},
		{"not even under its own name", "*.shop.org._order", "9404 127.0.0.1._address"},
		{"a stopped domain does not fall to the wildcard", "old.shop.org._https", "9503 127.0.0.1._address"},
		{"a request for a replica that starts gets a name", "new.org._https", "80 new.org._ready"},
		{"for which it waits", "new.org._ready", "no reply"},
		{"until a replica is ready", "shop.org._ready", "10.0.0.1"},
	}
	for _, c := range cases {
		if got := ask(bootspec.IngressService, c.name); got != c.want {
			t.Errorf("%s: got %q, want %q", c.rule, got, c.want)
		}
		if got := ask("shop/ingress", c.name); got != "" {
			t.Errorf("another guest gets %q for %s", got, c.name)
		}
	}
}
