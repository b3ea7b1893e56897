package gateway

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"
	"gvisor.dev/gvisor/pkg/tcpip/header"
)

// A guest that sends more questions than these limits allow fills only the queue of its own socket.
const (
	questionsPerSecond = 200
	questionBurst      = 500
)

// maxFrame is the size of an Ethernet frame with the default MTU.
const maxFrame = header.EthernetMinimumSize + 1500

// ServeTap answers DHCP, DHCPv6, ARP and solicitations on the interface with an index, until ctx ends. A packet socket
// needs CAP_NET_RAW, but no port, so it works beside the host's own DHCP server and firewall.
func (g Guest) ServeTap(ctx context.Context, index int) error {
	socket, err := listenForQuestions(index)
	if err != nil {
		return fmt.Errorf("open a packet socket for DHCP: %w", err)
	}
	defer socket.Close()
	stopWatching := context.AfterFunc(ctx, func() { _ = socket.Close() })
	defer stopWatching()

	limit := rate.NewLimiter(questionsPerSecond, questionBurst)
	frame := make([]byte, maxFrame)
	for limit.Wait(ctx) == nil {
		n, err := socket.Read(frame)
		if ctx.Err() != nil {
			return nil
		}
		if errors.Is(err, unix.ENETDOWN) { // the socket works again when the tap is up
			continue
		}
		if err != nil {
			return fmt.Errorf("receive from the tap: %w", err)
		}

		for _, reply := range g.Answer(frame[:n]) {
			_, _ = socket.Write(reply) // the guest asks again
		}
	}
	return nil
}

func listenForQuestions(index int) (*os.File, error) {
	program, err := bpf.Assemble(questionFilter)
	if err != nil {
		return nil, err
	}
	var filter []unix.SockFilter
	for _, i := range program {
		filter = append(filter, unix.SockFilter{Code: i.Op, Jt: i.Jt, Jf: i.Jf, K: i.K})
	}

	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0) // receives nothing until it is bound
	if err != nil {
		return nil, err
	}
	socket := os.NewFile(uintptr(fd), "packet socket")

	allProtocols := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL)) // in network byte order
	filterProgram := &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	err = errors.Join(
		unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, filterProgram),
		unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1),
		unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: allProtocols, Ifindex: index}),
	)
	if err != nil {
		return nil, errors.Join(err, socket.Close())
	}
	return socket, nil
}

// The offsets that questionFilter reads, in bytes.
const (
	etherTypeAt          = 12
	ipAt                 = header.EthernetMinimumSize
	ipv4ProtocolAt       = ipAt + 9
	ipv6NextHeaderAt     = ipAt + 6
	ipv6PayloadAt        = ipAt + header.IPv6MinimumSize
	udpDestinationOffset = 2
)

// questionFilter keeps all other traffic in the kernel. In the words of pcap-filter(7):
//
//	arp or ip and udp dst port 67 or ip6 and (udp dst port 547 or icmp6[0] == 133 or icmp6[0] == 135)
var questionFilter = []bpf.Instruction{
	bpf.LoadAbsolute{Off: etherTypeAt, Size: 2},
	bpf.JumpIf{Val: unix.ETH_P_ARP, SkipTrue: 15}, // accept

	// IPv4
	bpf.JumpIf{Val: unix.ETH_P_IP, SkipFalse: 5}, // else IPv6
	bpf.LoadAbsolute{Off: ipv4ProtocolAt, Size: 1},
	bpf.JumpIf{Val: unix.IPPROTO_UDP, SkipFalse: 13}, // else drop
	bpf.LoadMemShift{Off: ipAt},                      // the length of the header, which the next load adds
	bpf.LoadIndirect{Off: ipAt + udpDestinationOffset, Size: 2},
	bpf.JumpIf{Val: dhcpv4ServerPort, SkipTrue: 9, SkipFalse: 10}, // accept, else drop

	// IPv6
	bpf.JumpIf{Val: unix.ETH_P_IPV6, SkipFalse: 9}, // else drop
	bpf.LoadAbsolute{Off: ipv6NextHeaderAt, Size: 1},
	bpf.JumpIf{Val: unix.IPPROTO_UDP, SkipFalse: 2}, // else ICMPv6
	bpf.LoadAbsolute{Off: ipv6PayloadAt + udpDestinationOffset, Size: 2},
	bpf.JumpIf{Val: dhcpv6ServerPort, SkipTrue: 4, SkipFalse: 5}, // accept, else drop

	// ICMPv6
	bpf.JumpIf{Val: unix.IPPROTO_ICMPV6, SkipFalse: 4}, // else drop
	bpf.LoadAbsolute{Off: ipv6PayloadAt, Size: 1},
	bpf.JumpIf{Val: uint32(header.ICMPv6RouterSolicit), SkipTrue: 1},    // accept
	bpf.JumpIf{Val: uint32(header.ICMPv6NeighborSolicit), SkipFalse: 1}, // accept, else drop

	bpf.RetConstant{Val: maxFrame}, // accept
	bpf.RetConstant{Val: 0},        // drop
}
