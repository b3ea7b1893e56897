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
func limitTap(name, uid string, p Plug) error {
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
	if p.Send.BytesPerSecond == 0 {
		return nil
	}

	stepHook("ifb")
	ifb := &netlink.Ifb{LinkAttrs: netlink.LinkAttrs{Name: ifbName(name), TxQLen: 1000}}
	if err := netlink.LinkAdd(ifb); err != nil {
		return fmt.Errorf("traffic from the VM: create an ifb device, which needs the kernel module ifb: %w", err)
	}

	stepHook("ifb created")
	root := netlink.MakeHandle(1, 0)
	ingress := netlink.MakeHandle(0xffff, 0)
	for _, step := range []func() error{
		func() error { return netlink.LinkSetAlias(ifb, mark+" "+uid) },
		func() error { return addTokenBucket(ifb, p.Send) },
		func() error { return netlink.LinkSetUp(ifb) },
		func() error {
			attrs := netlink.QdiscAttrs{LinkIndex: tap.Attrs().Index, Handle: ingress, Parent: netlink.HANDLE_INGRESS}
			return netlink.QdiscAdd(&netlink.Ingress{QdiscAttrs: attrs})
		},
		func() error {
			return netlink.FilterAdd(&netlink.U32{
				FilterAttrs: netlink.FilterAttrs{LinkIndex: tap.Attrs().Index, Parent: ingress, Priority: 1, Protocol: unix.ETH_P_ALL},
				ClassId:     root, RedirIndex: ifb.Attrs().Index,
			})
		},
	} {
		stepHook("ifb step")
		if err := step(); err != nil {
			return errors.Join(fmt.Errorf("traffic from the VM: %w", err), netlink.LinkDel(ifb))
		}
	}
	return nil
}

// addTokenBucket limits the outgoing traffic of a link.
func addTokenBucket(link netlink.Link, r Rate) error {
	burst := r.BurstBytes
	if burst == 0 {
		burst = max(r.BytesPerSecond/20, minBurst)
	}
	burst = min(burst, 1<<30)
	queue := min(burst+max(r.BytesPerSecond/queueDivisor, minBurst), 1<<31)
	return netlink.QdiscAdd(&netlink.Tbf{
		QdiscAttrs: netlink.QdiscAttrs{LinkIndex: link.Attrs().Index, Handle: netlink.MakeHandle(1, 0), Parent: netlink.HANDLE_ROOT},
		Rate:       r.BytesPerSecond, Limit: uint32(queue), Buffer: netlink.Xmittime(r.BytesPerSecond, uint32(burst)),
	})
}
