package kernel

import (
	"github.com/google/nftables/expr"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// These are Plan.Ingresses and Plan.Upstreams.
var (
	ingresses = newSet(set{name: "ingresses", family: ip, key: byAddress(ip)})
	upstreams = newSet(set{name: "upstreams", family: ip, key: byAddressAndPort(ip)})
)

func ingressContents(plan *netplan.Plan) contents {
	c := contents{ingresses: elements{}, upstreams: elements{}}
	for address := range plan.Ingresses.All() {
		c[ingresses][element(address.AsSlice())] = ""
	}
	for upstream := range plan.Upstreams.All() {
		key := element(upstream.Addr().AsSlice(), []byte{byte(netplan.TCP)}, portBytes(upstream.Port()))
		c[upstreams][key] = ""
	}
	return c
}

// addIngressRules accepts the connections from the ingress to upstreams, and none in the other direction.
func addIngressRules(c *chain) {
	const tcpFlagACK = 0x10
	opensNothing := tcpFlags.masked([]byte{tcpFlagSYN | tcpFlagACK}, expr.CmpOpNeq, []byte{tcpFlagSYN})

	c.add(ingresses.has(ip.saddr), upstreams.has(), accept)
	c.add(protocol(netplan.TCP), ingresses.has(), upstreams.has(ip.saddr, l4proto, sport), opensNothing, accept)
}
