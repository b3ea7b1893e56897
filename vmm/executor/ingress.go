package executor

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/network/caddy"
)

// InspectDomains is caddy.Inspector.Inspect for the VM with a uid. It returns an error unless that is the ingress, and is on this host.
func (h *Host) InspectDomains(ctx context.Context, uid string, names []string, cached bool) (map[string]*blixardv1.DomainStatus, error) {
	address, isIngress := h.router.IngressAddress(uid)
	if !isIngress || h.findVM(uid) == nil {
		return nil, errors.New("the ingress is not on this host")
	}

	guest := caddy.Guest{
		Dial: func(ctx context.Context, port uint16) (net.Conn, error) {
			return h.dialGuest(ctx, "tcp", netip.AddrPortFrom(address, port).String())
		},
		ReadLog: func() []byte { return h.readLogTail(ctx, uid) },
	}
	return h.inspector.Inspect(ctx, guest, names, cached)
}

// readLogTail returns as much of the end of a VM's log as can be read.
func (h *Host) readLogTail(ctx context.Context, uid string) []byte {
	const tailBytes = 1 << 20
	log, err := h.Logs(ctx, uid, false, tailBytes)
	if err != nil {
		return nil
	}
	defer log.Close()

	tail, _ := io.ReadAll(io.LimitReader(log, 2*tailBytes)) // the guest may keep writing
	return tail
}
