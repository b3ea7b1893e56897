package links

import (
	"errors"
	"fmt"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Traffic to a guest waits in a token bucket (tbf) of its tap. A tap has no queue for the other
// direction. So traffic from the guest passes an ifb device, which has one:
//
//	guest ◄── tap ◄── tbf ◄── bridge
//	guest ──► tap ──► ifb ──► tbf ──► bridge
//
// The host's kernel enforces the limits, so a guest that controls its hypervisor can't lift them.

// Rate is a bandwidth limit. The zero value means no limit.
type Rate struct{ BytesPerSecond, BurstBytes uint64 }

const (
	minBurst = 64 << 10 // the largest packet of a guest (GSO)
	maxBurst = 1 << 30
	maxQueue = 1 << 31
	// The default burst is the traffic of 1/burstDivisor seconds.
	burstDivisor = 20
	// The queue holds a burst, and the traffic of 1/queueDivisor seconds.
	queueDivisor = 10
)

// ifbName returns the name of a tap's ifb device.
func ifbName(tap string) string { return ifbPrefix + strings.TrimPrefix(tap, tapPrefix) }

// tapOf returns the name of a tap, also for its ifb device, and "" for any other link.
func tapOf(link netlink.Link) string {
	name := link.Attrs().Name
	switch {
	case link.Type() == "tuntap":
		return name
	case link.Type() == "ifb" && strings.HasPrefix(name, ifbPrefix):
		return tapPrefix + strings.TrimPrefix(name, ifbPrefix)
	}
	return ""
}

// limitTap applies the limits of p to a tap.
func limitTap(name, uid string, p TapConfig) error {
	tap, err := netlink.LinkByName(name)
	if err != nil {
		return err
	}

	if p.Receive.BytesPerSecond > 0 {
		stepHook("receive")
		if err := addTokenBucket(tap, p.Receive); err != nil {
			return fmt.Errorf("traffic to the VM: %w", err)
		}
	}
	if p.Send.BytesPerSecond > 0 {
		if err := limitSending(tap, uid, p.Send); err != nil {
			return err
		}
	}
	return nil
}

// limitSending leads the traffic from a guest through a new ifb device with a token bucket.
func limitSending(tap netlink.Link, uid string, rate Rate) error {
	stepHook("ifb")
	ifb := &netlink.Ifb{LinkAttrs: netlink.LinkAttrs{Name: ifbName(tap.Attrs().Name), TxQLen: 1000}}
	if err := netlink.LinkAdd(ifb); err != nil {
		return fmt.Errorf("traffic from the VM: create an ifb device, which needs the kernel module ifb: %w", err)
	}

	stepHook("ifb created")
	steps := []func() error{
		func() error { return netlink.LinkSetAlias(ifb, mark+" "+uid) },
		func() error { return addTokenBucket(ifb, rate) },
		func() error { return netlink.LinkSetUp(ifb) },
		func() error { return addIngress(tap) },
		func() error { return redirectIngress(tap, ifb) },
	}
	for _, step := range steps {
		stepHook("ifb step")
		if err := step(); err != nil {
			return errors.Join(fmt.Errorf("traffic from the VM: %w", err), netlink.LinkDel(ifb))
		}
	}
	return nil
}

// The handles of the queueing disciplines, "1:" and "ffff:" in tc(8).
var (
	rootHandle    = netlink.MakeHandle(1, 0)
	ingressHandle = netlink.MakeHandle(0xffff, 0)
)

// addIngress lets filters see the incoming traffic of a link.
func addIngress(link netlink.Link) error {
	attrs := netlink.QdiscAttrs{LinkIndex: link.Attrs().Index, Handle: ingressHandle, Parent: netlink.HANDLE_INGRESS}
	return netlink.QdiscAdd(&netlink.Ingress{QdiscAttrs: attrs})
}

// redirectIngress passes all incoming traffic of one link to another.
func redirectIngress(from, to netlink.Link) error {
	attrs := netlink.FilterAttrs{LinkIndex: from.Attrs().Index, Parent: ingressHandle, Priority: 1, Protocol: unix.ETH_P_ALL}
	return netlink.FilterAdd(&netlink.U32{FilterAttrs: attrs, ClassId: rootHandle, RedirIndex: to.Attrs().Index})
}

// addTokenBucket limits the outgoing traffic of a link.
func addTokenBucket(link netlink.Link, r Rate) error {
	burst := r.BurstBytes
	if burst == 0 {
		burst = max(r.BytesPerSecond/burstDivisor, minBurst)
	}
	burst = min(burst, maxBurst)
	backlog := max(r.BytesPerSecond/queueDivisor, minBurst)
	queue := min(burst+backlog, maxQueue)

	return netlink.QdiscAdd(&netlink.Tbf{
		QdiscAttrs: netlink.QdiscAttrs{LinkIndex: link.Attrs().Index, Handle: rootHandle, Parent: netlink.HANDLE_ROOT},
		Rate:       r.BytesPerSecond,
		Limit:      uint32(queue),
		Buffer:     netlink.Xmittime(r.BytesPerSecond, uint32(burst)),
	})
}
