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
		replica("10.0.0.5", logv1.ReplicaState_REPLICA_STATE_SERVING, "http://plain.org:80", "app.org:80", "app.org:81/api/.v_2"),
		replica("10.0.0.6", logv1.ReplicaState_REPLICA_STATE_SERVING, "app.org:82/api", "http://app.org:83/open", "part.org:80/api"),
		replica("10.0.0.7", logv1.ReplicaState_REPLICA_STATE_STARTING, "app.org:80/new"),
		replica("10.0.0.8", logv1.ReplicaState_REPLICA_STATE_DOWN, "app.org:80/old"),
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
		{"a plain domain does not redirect", "plain.org._http", "80 10.0.0.5._address"},
		{"and never orders", "plain.org._order", "9404 127.0.0.1._address"},
		{"a name with paths needs a second question", "app.org._https", "9001 127.0.0.1._address"},
		{"also with HTTP", "app.org._http", "9002 127.0.0.1._address"},
		{"a path leads to its owner", "_sAPI_s.app.org._https", "82 10.0.0.6._address"},
		{"with all that is below it", "_sapi_sa_x.app.org._https", "82 10.0.0.6._address"},
		{"the longest path wins", "_sapi_s_dv_u2_s.app.org._https", "81 10.0.0.5._address"},
		{"only whole segments match", "_sapiary_s.app.org._https", "80 10.0.0.5._address"},
		{"also before a rare character", "_sapi_x.app.org._https", "80 10.0.0.5._address"},
		{"a label that was cut ends no segment", "_sapi.app.org._https", "80 10.0.0.5._address"},
		{"each path has its own scheme", "_sopen_s.app.org._http", "83 10.0.0.6._address"},
		{"so another one redirects", "_sapi_s.app.org._http", "9308 127.0.0.1._address"},
		{"a stopped path does not fall to the name", "_sold_s.app.org._https", "9503 127.0.0.1._address"},
		{"a path that starts makes its requests wait", "_snew_s.app.org._ready", "no reply"},
		{"a path without an owner leads nowhere", "_s_s.part.org._https", "9404 127.0.0.1._address"},
		{"but its name may order", "part.org._order", "9200 127.0.0.1._address"},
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
