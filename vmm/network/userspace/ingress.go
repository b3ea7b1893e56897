package userspace

import (
	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// isProxied reports whether a packet belongs to a connection from the ingress to the port of a domain.
func (b *Backend) isProxied(p packet) (allowed bool) {
	key, checksumAt := p.key()
	if p.protocol != header.TCPProtocolNumber || checksumAt == 0 {
		return false
	}

	b.env.View(func(t *netplan.Table) {
		isReply := t.MayProxy(p.to, key.from) && !p.mayBeginFlow()
		allowed = isReply || t.MayProxy(p.from, key.to)
	})
	return allowed
}
