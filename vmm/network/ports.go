package network

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"syscall"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/network/listeners"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// The cluster tracks the ports of VMs, but not those of other programs. So the host checks the ports
// before a start. QEMU would only report "could not set up host forwarding rule".

// CheckPortsFree returns an error if a port of a flake's microvm.forwardPorts cannot be opened. The error names the
// program that uses the port.
func CheckPortsFree(spec *blixardv1.VMSpec) error {
	for _, p := range spec.GetFlake().GetConfig().GetPorts() {
		err := tryPort(p)
		if errors.Is(err, syscall.EADDRINUSE) {
			return fmt.Errorf("%s of its host is in use by %s: stop that program, or change microvm.forwardPorts", portText(p), portOwner(p))
		}
		if err != nil {
			return fmt.Errorf("%s of its host can't be opened: %w", portText(p), err)
		}
	}
	return nil
}

// tryPort tests whether a port that a VM publishes is free on this host, by listening on it briefly.
func tryPort(p *blixardv1.PortForward) error {
	at := net.JoinHostPort(p.Address, strconv.FormatUint(uint64(p.HostPort), 10))
	if p.Protocol == blixardv1.Protocol_PROTOCOL_UDP {
		c, err := new(net.ListenConfig).ListenPacket(context.Background(), "udp4", at)
		if err != nil {
			return err
		}
		return c.Close()
	}

	l, err := new(net.ListenConfig).Listen(context.Background(), "tcp4", at)
	if err != nil {
		return err
	}
	return l.Close()
}

func portText(p *blixardv1.PortForward) string {
	protocol := "TCP"
	if p.Protocol == blixardv1.Protocol_PROTOCOL_UDP {
		protocol = "UDP"
	}
	text := fmt.Sprintf("%s port %d", protocol, p.HostPort)
	if p.Address != "" {
		text += " at " + p.Address
	}
	return text
}

func portOwner(p *blixardv1.PortForward) string {
	protocol := netplan.TCP
	if p.Protocol == blixardv1.Protocol_PROTOCOL_UDP {
		protocol = netplan.UDP
	}
	at := netip.AddrPortFrom(netip.IPv4Unspecified(), uint16(p.HostPort))
	return listeners.Owner(listeners.InodeAt(protocol, at))
}
