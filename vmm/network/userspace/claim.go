package userspace

import (
	"encoding/binary"
	"fmt"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// claim decides which router of a machine listens on the published ports. The nodes of 'blixard cluster dev' share them.
//
// The claim is an abstract socket, which the kernel frees when its holder ends. A router outlives its daemon,
// and its table then ages. So each other router sends the holder its revision, and a holder that stays behind gives up.
type claim struct {
	socket *net.UnixConn // nil unless this router holds the claim
	// seen is the newest revision of another router, at the previous check.
	seen uint64
	// yielded is when this router last gave up.
	yielded time.Time
}

// yieldFor lets another router take the claim at its next check.
const yieldFor = 2 * time.Second

// take reports whether this router may listen on the ports.
func (c *claim) take(t *netplan.Table) bool {
	if c.socket != nil {
		return true
	}
	if time.Since(c.yielded) < yieldFor {
		return false
	}

	network, _ := t.Network(netplan.DefaultNetwork) // its IPv6 range is random, and identifies the cluster
	name := fmt.Sprintf("@blixard-ports-%d-%s", os.Getuid(), network.Prefix6)
	address := &net.UnixAddr{Net: "unixgram", Name: name}
	socket, err := net.ListenUnixgram(address.Net, address)
	if err != nil { // another router holds the claim
		sendRevision(address, t.Revision())
		return false
	}

	c.socket = socket
	c.seen = 0
	c.control(func(fd int) {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PASSCRED, 1) // without it, no message counts
	})
	return true
}

// sendRevision sends a revision to the holder of the claim. Errors are ignored, because the next check repeats it.
func sendRevision(address *net.UnixAddr, revision uint64) {
	holder, err := net.DialUnix(address.Net, nil, address)
	if err != nil {
		return
	}
	defer holder.Close()

	_ = holder.SetWriteDeadline(time.Now().Add(10 * time.Millisecond))
	_, _ = holder.Write(binary.BigEndian.AppendUint64(nil, revision))
}

// isOutdated reports whether this router holds the claim, and has been behind another one since the previous call.
// The caller must then release the claim.
func (c *claim) isOutdated(t *netplan.Table) bool {
	if c.socket == nil {
		return false
	}
	if t.Revision() < c.seen {
		c.yielded = time.Now()
		return true
	}

	c.control(c.receiveRevisions)
	return false
}

// receiveRevisions raises c.seen to the revisions that wait in the socket.
func (c *claim) receiveRevisions(fd int) {
	revision := make([]byte, 8)
	control := make([]byte, unix.CmsgSpace(unix.SizeofUcred))
	for range queueLength {
		_, controlSize, _, _, err := unix.Recvmsg(fd, revision, control, unix.MSG_DONTWAIT)
		if err != nil {
			return
		}
		if isFromOwnUser(control[:controlSize]) { // any user can send to an abstract socket
			c.seen = max(c.seen, binary.BigEndian.Uint64(revision))
		}
	}
}

func isFromOwnUser(control []byte) bool {
	messages, err := unix.ParseSocketControlMessage(control)
	if err != nil || len(messages) == 0 {
		return false
	}
	sender, err := unix.ParseUnixCredentials(&messages[0])
	return err == nil && int(sender.Uid) == os.Getuid()
}

func (c *claim) control(do func(fd int)) {
	if raw, err := c.socket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { do(int(fd)) }) // fails only after Close
	}
}

func (c *claim) release() {
	if c.socket != nil {
		c.socket.Close()
		c.socket = nil
	}
}
