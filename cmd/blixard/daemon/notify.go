package daemon

import (
	"net"
	"os"
)

// notifier implements systemd's sd_notify protocol. Without NOTIFY_SOCKET, it does nothing.
type notifier struct{ socket string }

// newNotifier removes the socket from the environment, so that no VM process can send notifications
// for the daemon.
func newNotifier() notifier {
	s := os.Getenv("NOTIFY_SOCKET")
	os.Unsetenv("NOTIFY_SOCKET")
	return notifier{s}
}

// sendState sends a state such as READY=1, best effort.
func (n notifier) sendState(state string) {
	if n.socket == "" {
		return
	}
	name := n.socket
	if name[0] == '@' {
		name = "\x00" + name[1:]
	}
	c, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: name, Net: "unixgram"})
	if err != nil {
		return
	}
	defer c.Close()
	c.Write([]byte(state))
}
