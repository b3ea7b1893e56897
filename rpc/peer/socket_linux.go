package peer

import "golang.org/x/sys/unix"

const (
	// lowLatencyClass is the DSCP class AF21 (RFC 4594), as the value of the whole TOS byte.
	lowLatencyClass = 0x48
	// interactivePriority is TC_PRIO_INTERACTIVE, the highest priority that needs no capability.
	interactivePriority = 6
)

// configureSocket sets the options of a lane. Errors are ignored, because the connection works without the options,
// and a socket may reject those of the other IP version.
func configureSocket(fd int, l lane) {
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(l.ackTimeout().Milliseconds()))
	if !l.isUrgent() {
		return
	}

	// The class is for switches, and the priority for the queues of this machine. IP_TOS resets the priority, so it is first.
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_TOS, lowLatencyClass)
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_TCLASS, lowLatencyClass)
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PRIORITY, interactivePriority)
}
